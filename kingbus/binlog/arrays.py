"""The type of the arrays that hold a number for each event."""

import numpy as np
import numpy.typing as npt

Numbers = npt.NDArray[np.int64]
