"""Defines the type of the numpy arrays that hold one integer, such as an offset or a size, per binlog event."""

import numpy as np
import numpy.typing as npt

Int64Array = npt.NDArray[np.int64]
