"""Draws the tables of a seed, and creates them at the source.

Each drawn table has a column `n` that numbers its rows, and from which the key is computed. The application changes
only rows with an even `n`, so a difference in an odd row lasts.
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.drills.undo.columns import Type, Types
from tests.drills.verify.sites import Connection, Site, run

LARGE_VALUE_BYTES = 1_200_000
"""More than the smallest `max_allowed_packet` that is drawn, at which CONCAT returns NULL."""
DUPLICATED = "n MOD 6 = 3"
"""These rows exist twice, if the table's key allows that."""
SAMPLE_ROWS = 12


@dataclass(frozen=True, slots=True)
class KeyColumn:
    """One column of a key. `value` is an expression of `n` between `lowest` and `highest`."""

    type: str
    value: str
    lowest: str
    highest: str


@dataclass(frozen=True, slots=True)
class Key:
    """A table's key, whose columns are named `k0`, `k1` and so on."""

    name: str
    clause: str
    columns: tuple[KeyColumn, ...]
    allows_duplicates: bool = False


_INTEGER = KeyColumn("INT", "n * 3 - 500", "-2147483648", "2147483647")
_HUGE = KeyColumn("BIGINT UNSIGNED", "18446744073000000000 + n", "0", "18446744073709551615")
_TENANT = KeyColumn("TINYINT", "n MOD 3", "-128", "127")
_TEXT = KeyColumn(
    "VARCHAR(40) COLLATE utf8mb4_unicode_ci",
    "CONCAT(ELT(1 + n MOD 6, 'a', 'B', 'é', 'Y', 'ß''', 'c\\\\'), n, 'x')",
    "''",
    "'zzz'",
)
_LATIN = KeyColumn("CHAR(12) CHARACTER SET latin1", "CONCAT(ELT(1 + n MOD 3, 'å', 'B', 'ü'), n)", "''", "'öö'")
_BYTES = KeyColumn("BINARY(16)", "UNHEX(LEFT(SHA2(n, 256), 32))", "x'00'", "REPEAT(x'ff', 16)")
_STATE = KeyColumn("ENUM('z', 'new', 'paid', 'done', 'a')", "2 + n MOD 3", "'z'", "'a'")
_MOMENT = KeyColumn(
    "TIMESTAMP(6) DEFAULT '2000-01-01'",
    "'2024-10-27' + INTERVAL n * 1000001 MICROSECOND",
    "'1971-01-01'",
    "'2038-01-01'",
)
_FLOAT = KeyColumn("FLOAT", "n / 7e0", "-1e38", "1e38")
_DECIMAL = KeyColumn("DECIMAL(40,20)", "1 + n * 0.00000000000000000001", "-1", "2")
_BITS = KeyColumn("BIT(3)", "1 + n MOD 6", "0", "7")
_LONG_TEXT = KeyColumn("TEXT", "CONCAT('k', n, REPEAT('-', 30))", "''", "'zzz'")
_SOMETIMES_NULL = KeyColumn("INT NULL", "IF(n MOD 3, n, NULL)", "NULL", "2147483647")

KEYS = (
    Key("an integer key", "PRIMARY KEY (k0)", (_INTEGER,)),
    Key("a key above 2^63", "PRIMARY KEY (k0)", (_HUGE,)),
    Key("a text key", "PRIMARY KEY (k0)", (_TEXT,)),
    Key("a binary key", "PRIMARY KEY (k0)", (_BYTES,)),
    Key("a FLOAT key", "PRIMARY KEY (k0)", (_FLOAT,)),
    Key("a prefix key", "PRIMARY KEY (k0(12))", (_LONG_TEXT,)),
    Key("a key of number and latin1", "PRIMARY KEY (k0, k1)", (_TENANT, _LATIN)),
    Key("a key of ENUM and TIMESTAMP", "PRIMARY KEY (k0, k1)", (_STATE, _MOMENT)),
    Key("a key of BIT and DECIMAL", "PRIMARY KEY (k0, k1)", (_BITS, _DECIMAL)),
    Key("a descending key", "PRIMARY KEY (k0, k1 DESC)", (_TENANT, _INTEGER)),
    Key("a nullable key", "UNIQUE KEY (k0)", (_SOMETIMES_NULL,), allows_duplicates=True),
    Key("no key", "", (_TENANT,), allows_duplicates=True),
)

_ORDINARY_COLUMNS = {
    "hits": ("INT", "0"),
    "weight": ("FLOAT", "1 + n MOD 1000 / 1024e0"),
    # With a sign and a long exponent, MySQL 8 drops digits when it turns the value into a string.
    "ratio": ("DOUBLE", "-(1 + n MOD 1000 / 1001e0) * POW(2, -400)"),
    "zero": ("FLOAT", "0"),
    "note": ("VARCHAR(40)", "CONCAT('Note ', n)"),
    "code": ("CHAR(8) CHARACTER SET latin1", "'ab#'"),
    "suffix": ("VARCHAR(8) CHARACTER SET latin1", "'c'"),
    "blank": ("VARCHAR(8)", "''"),
    "absent": ("VARCHAR(8)", "NULL"),
    "`seen at`": ("TIMESTAMP(6) NULL", "'2024-03-31' + INTERVAL n SECOND"),
    "hidden": ("INT {invisible}", "n"),
}
"""The type of each column, and its value as an expression of `n`."""


@dataclass(frozen=True, slots=True)
class Table:
    """A table with a drawn key, the ordinary columns, and perhaps columns of drawn types."""

    name: str
    key: Key
    rows: int
    drawn_columns: Mapping[str, Type] = field(default_factory=dict)

    def definition(self, site: Site) -> str:
        has_invisible = site.source.installation.version >= (8, 0, 23)
        invisible = "INVISIBLE" if has_invisible else ""
        parts = [
            *(f"k{at} {column.type}" for at, column in enumerate(self.key.columns)),
            "n INT",
            *(f"{name} {sql}" for name, (sql, _) in _ORDINARY_COLUMNS.items()),
            *(f"{name} {each.sql} NULL" for name, each in self.drawn_columns.items()),
            "doubled BIGINT AS (n * 2) VIRTUAL",
            "tripled BIGINT AS (n * 3) STORED",
            *filter(None, [self.key.clause, "KEY (n)"]),
        ]
        columns = ", ".join(parts).replace("{invisible}", invisible)
        return f"CREATE TABLE {self.name} ({columns}) CHARACTER SET utf8mb4"

    def insert(self, numbers: str, **values: str) -> str:
        """Return an INSERT of a row for each `n` that the query `numbers` selects.

        `values` replace the usual values of columns.
        """
        usual = {f"k{at}": column.value for at, column in enumerate(self.key.columns)}
        usual |= {name: value for name, (_, value) in _ORDINARY_COLUMNS.items()}
        row = {"n": "n"} | usual | values
        return (
            f"INSERT INTO {self.name} ({', '.join(row)}) SELECT {', '.join(row.values())} FROM ({numbers}) AS numbers"
        )


@dataclass(frozen=True, slots=True)
class Tables:
    """The drawn tables: `orders` has thousands of rows, and the samples have all column types."""

    orders: Table
    samples: tuple[Table, ...]

    @classmethod
    def draw(cls, chance: random.Random, site: Site, *, needs_duplicates: bool) -> Tables:
        charsets = site.source.execute(
            "SELECT character_set_name, maxlen FROM information_schema.character_sets"
            " WHERE character_set_name != 'binary' ORDER BY 1"
        )
        types = Types(chance, charsets, is_mariadb=site.is_mariadb)
        keys = [key for key in KEYS if key.allows_duplicates or not needs_duplicates]
        orders = Table("orders", chance.choice(keys), chance.choice([1500, 4000, 12_000]))
        samples = tuple(
            Table(f"sample{at}", key, SAMPLE_ROWS, {f"c{each}": types.any() for each in range(8)})
            for at, key in enumerate(chance.sample(KEYS, 3))
        )
        return cls(orders, samples)

    def create(self, session: Connection, site: Site, chance: random.Random) -> None:
        """Create and fill the drawn tables and the fixed tables in the session's database."""
        for statement in _FIXED_TABLES:
            run(session, statement)
        for table in self.orders, *self.samples:
            run(session, table.definition(site))
        numbers = "SELECT a.n * 128 + b.n AS n FROM `order` a, `order` b"
        numbers += f" HAVING n BETWEEN 1 AND {self.orders.rows}"
        run(session, self.orders.insert(numbers))
        if self.orders.key.allows_duplicates:
            run(session, self.orders.insert(f"{numbers} AND {DUPLICATED}"))
        run(session, "BEGIN")
        for table in self.samples:
            for number in range(1, table.rows + 1):
                values = {
                    name: "NULL" if chance.random() < 0.1 else column.value()
                    for name, column in table.drawn_columns.items()
                }
                has_twin = table.key.allows_duplicates and number % 6 == 3
                for _ in range(2 if has_twin else 1):
                    run(session, table.insert(f"SELECT {number} AS n", **values))
        run(session, "COMMIT")


_FIXED_TABLES = (
    "CREATE TABLE `order` (n INT PRIMARY KEY) PARTITION BY HASH (n) PARTITIONS 2",
    f"INSERT INTO `order` VALUES {', '.join(f'({number})' for number in range(128))}",
    "CREATE VIEW recent AS SELECT n, NOW(6) AS asked FROM `order`",
    "CREATE TABLE unused (id INT PRIMARY KEY)",
    "CREATE TABLE countries (id INT PRIMARY KEY, name VARCHAR(20))",
    "INSERT INTO countries SELECT n, CONCAT('country ', n) FROM `order`",
    "CREATE TABLE documents (id INT PRIMARY KEY, body LONGBLOB)",
    f"INSERT INTO documents VALUES (1, REPEAT('x', {LARGE_VALUE_BYTES})), (2, ''), (3, NULL)",
    "CREATE TABLE counters (id INT PRIMARY KEY, hits BIGINT, owner VARCHAR(20))",
    "INSERT INTO counters SELECT n, 0, 'shop' FROM `order`",
    "CREATE TABLE switches (id INT PRIMARY KEY, is_on BOOL)",
    "INSERT INTO switches VALUES (1, 0), (2, 0)",
    "CREATE TABLE totals (hits BIGINT)",
    "INSERT INTO totals VALUES (0)",
    "CREATE TABLE queue (id BIGINT PRIMARY KEY, job VARCHAR(20))",
)
