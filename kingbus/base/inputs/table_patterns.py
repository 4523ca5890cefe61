"""Parses and matches the table lists of options such as `--tables`, for example
`shop.order_*,crm.customers,!shop.order_drafts`.

A table is in the list if it matches a plain pattern and no `!` pattern. The order of the patterns does not matter, so
lists can be compared as sets. In the name of a database or a table, `*` matches any characters.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Self

from kingbus.base.texts import escape_and_truncate, is_valid_utf8

TABLE_PATTERNS_MAX: Final = 1000
IDENTIFIER_CHARACTERS_MAX: Final = 64
_CACHED_MATCHES_MAX: Final = 4096

_LITERAL_NAME_REGEX: Final = r"`(?:[^`\0]|``)++` | (?:[\w$-]|[^\0-\x9f\s])++"
_NAME_PART_REGEX: Final = re.compile(rf"\*++ | {_LITERAL_NAME_REGEX}", re.VERBOSE)
_NAME_REGEX: Final = rf"(?:{_NAME_PART_REGEX.pattern})++"
_TABLE_PATTERN_REGEX: Final = re.compile(rf"(!?) \s*+ ({_NAME_REGEX}) \s*+\.\s*+ ({_NAME_REGEX})", re.VERBOSE)
_BACKTICKED_NAME_REGEX: Final = re.compile(r"`[^`]*+`")
_LIST_ITEM_REGEX: Final = re.compile(r"(?:^|,)((?:`[^`]*+`?|[^,`]++)*+)")
_SCHEMA_CHANGE_COPY_NAME_REGEX: Final = re.compile(r"(_+)(.+)_(gho|del|new|old)", re.DOTALL)
_GHOST_HELPER_TABLE_REGEX: Final = re.compile(r"_(.+)_gh[ck]", re.DOTALL)
"""Matches the names of gh-ost's changelog table (`_T_ghc`) and checkpoint table (`_T_ghk`) for a table `T`. The
checkpoint table contains key values from `T`.
"""
_TRUNCATED_SUFFIX_REGEX: Final = re.compile(r"_(?:ne?|ol?)?\Z")
_TIMESTAMP_SUFFIX_REGEX: Final = re.compile(r"_20\d{12}\Z")

_DatabaseAndTable = tuple[str, str | None]
"""A database name and a table name. A table name of None stands for all tables of the database."""


@dataclass(frozen=True, slots=True)
class WildcardNamePattern:
    """A pattern for a database or table name, stored as the literal texts around its `*` wildcards.

    For example, `order_*` is `("order_", "")`.
    """

    literal_pieces: tuple[str, ...]

    @property
    def exact_name(self) -> str | None:
        """The only name that the pattern matches, or None if the pattern has a wildcard."""
        return self.literal_pieces[0] if len(self.literal_pieces) == 1 else None

    def lower(self) -> Self:
        return type(self)(tuple(map(str.lower, self.literal_pieces)))

    def matches(self, name: str) -> bool:
        """Return whether this wildcard pattern matches the whole of `name`.

        Each literal text between the `*` wildcards is matched at its leftmost position, which leaves the most room for
        the following texts. So no backtracking is needed.
        """
        pieces = self.literal_pieces
        if len(pieces) == 1:
            return name == pieces[0]
        start, end = len(pieces[0]), len(name) - len(pieces[-1])
        if start > end or not name.startswith(pieces[0]) or not name.endswith(pieces[-1]):
            return False
        for piece in pieces[1:-1]:
            found = name.find(piece, start, end)
            if found < 0:
                return False
            start = found + len(piece)
        return True

    def matches_all_names_of(self, other: WildcardNamePattern) -> bool:
        """Return whether this pattern matches every name that the other pattern matches."""
        return self.matches(other.as_name())

    def as_name(self) -> str:
        """Return a name that another pattern matches only if it matches all names of this one.

        It has a NUL character for each `*`. No literal text contains NUL, so only a `*` can match there.
        """
        return "\0".join(self.literal_pieces)

    def overlaps(self, other: WildcardNamePattern) -> bool:
        """Return whether some name matches both patterns."""
        if self.exact_name is not None or other.exact_name is not None:
            return self.matches_all_names_of(other) or other.matches_all_names_of(self)
        end, other_end = self.literal_pieces[-1], other.literal_pieces[-1]
        ends_agree = end.endswith(other_end) or other_end.endswith(end)
        return ends_agree and self.may_match_name_with_prefix(other.literal_pieces[0])

    def may_match_name_with_prefix(self, start: str) -> bool:
        """Return whether the pattern matches some name that begins with this text."""
        first = self.literal_pieces[0]
        return first.startswith(start) or (self.exact_name is None and start.startswith(first))


ANY_NAME_PATTERN: Final = WildcardNamePattern(("", ""))


@dataclass(frozen=True, slots=True)
class TablePattern:
    """One item of a table list, such as `shop.order_*`. `text` is the item as written, and begins with `!` if the item
    excludes the tables that it matches.
    """

    text: str
    db: WildcardNamePattern
    table: WildcardNamePattern

    @property
    def exact_lookup_key(self) -> _DatabaseAndTable | None:
        """The dictionary key for looking up this pattern without wildcard matching: (database, table) for `DB.TABLE`,
        and (database, None) for `DB.*`. None if the pattern has any other wildcard.
        """
        is_plain = self.table.exact_name is not None or self.table == ANY_NAME_PATTERN
        db = self.db.exact_name
        return (db, self.table.exact_name) if db is not None and is_plain else None

    def lower(self) -> Self:
        return replace(self, db=self.db.lower(), table=self.table.lower())


class _PatternIndex:
    """An index for quickly finding the table patterns that match a table name. `DB.TABLE` and `DB.*` are looked up in a
    dictionary, and other wildcard patterns are tested one by one.
    """

    def __init__(self, patterns: Iterable[TablePattern]) -> None:
        self.patterns = tuple({(each.db, each.table): each for each in patterns}.values())
        self._plain: dict[_DatabaseAndTable, TablePattern] = {}
        self._by_db: dict[str | None, list[TablePattern]] = {}
        for pattern in self.patterns:
            if key := pattern.exact_lookup_key:
                self._plain[key] = pattern
            else:
                self._by_db.setdefault(pattern.db.exact_name, []).append(pattern)

    def find_matching_patterns(self, db: str, table: str) -> list[TablePattern]:
        """Return the patterns that match the table `db`.`table`: first an exact `DB.TABLE`, then wildcard patterns, and
        last `DB.*`.
        """
        found = [self._plain[db, table]] if (db, table) in self._plain else []
        if self._by_db:
            others = (*self._by_db.get(db, ()), *self._by_db.get(None, ()))
            found += [each for each in others if each.table.matches(table) and each.db.matches(db)]
        if (db, None) in self._plain:
            found.append(self._plain[db, None])
        return found

    def covers(self, pattern: TablePattern) -> bool:
        """Return whether one of the patterns matches every table that `pattern` matches."""
        return bool(self.find_matching_patterns(pattern.db.as_name(), pattern.table.as_name()))

    def overlaps(self, pattern: TablePattern) -> bool:
        """Return whether one of the patterns matches some table that `pattern` matches."""
        if pattern.db.exact_name is not None and pattern.table.exact_name is not None:
            return self.covers(pattern)
        return any(each.db.overlaps(pattern.db) and each.table.overlaps(pattern.table) for each in self.patterns)

    def patterns_for_database(self, db: str) -> Iterator[TablePattern]:
        return (pattern for pattern in self.patterns if pattern.db.matches(db))

    def patterns_for_original_table(self, db: str, table: str) -> list[TablePattern]:
        """If `table` is named like the temporary copy that gh-ost or pt-online-schema-change makes of a table, such as
        `_orders_gho`, return the patterns that match the original table. Otherwise return an empty list.
        """
        originals = _original_table_names(table)
        # gh-ost may put a timestamp into the name of a replaced table: `_t_20260102030405_del` comes from `t`. Do not
        # match wildcards against `t_20260102030405`, or the pattern `t_*` would wrongly include that table.
        stamped = originals[0] if table.endswith("_del") and len(set(originals)) > 1 else None
        return [
            pattern
            for name in originals
            for pattern in self.find_matching_patterns(db, name)
            if name != stamped or pattern.table.exact_name
        ]

    def patterns_including(self, db: str, table: str) -> list[TablePattern]:
        """Return the patterns that match the table by its own name, for deciding whether a filtered replica gets the
        table.

        gh-ost and pt-online-schema-change give their temporary copies names like `_t_new`. A pattern such as `*_new`
        must not expose those copies' rows. So a copy matches only a pattern that spells out the leading underscore, or
        `DB.*`.
        """
        found = self.find_matching_patterns(db, table)
        if found and (is_schema_change_copy(table) or _GHOST_HELPER_TABLE_REGEX.fullmatch(table)):
            return [each for each in found if each.table.literal_pieces[0] or each.table == ANY_NAME_PATTERN]
        return found

    def find_matches_for_exclusion(self, db: str, table: str) -> list[TablePattern]:
        """Return the patterns that match the table, for use as exclusions.

        If the table may be a temporary table of gh-ost or pt-online-schema-change, the patterns that match the original
        table are included too.
        """
        if not self.patterns:
            return []
        found = self.find_matching_patterns(db, table) + self.patterns_for_original_table(db, table)
        if bookkeeping := _GHOST_HELPER_TABLE_REGEX.fullmatch(table):
            found += self.find_matching_patterns(db, bookkeeping[1])
        if starts := _original_table_name_prefixes(table):
            found += (
                it for it in self.patterns_for_database(db) if any(map(it.table.may_match_name_with_prefix, starts))
            )
        return found


@dataclass(frozen=True, slots=True)
class TablePatterns:
    """A parsed table list such as `shop.*,!shop.drafts`, which can test whether a table is included. Create it with
    `parse` or `from_patterns`.

    Both methods raise ValueError for an invalid list. The error text is meant to be printed after the option's name.
    """

    texts: tuple[str, ...]
    ignore_case: bool
    _inclusion_index: _PatternIndex = field(compare=False, repr=False)
    _exclusion_index: _PatternIndex = field(compare=False, repr=False)
    _lowercase_inclusion_index: _PatternIndex = field(compare=False, repr=False)
    """Lower-case copies of the inclusion patterns, used to detect a table name that the user typed in the wrong case.
    Patterns with backticks are left out, because backticks mark the case as intended.
    """
    _lowercase_exclusion_index: _PatternIndex = field(compare=False, repr=False)
    _match_cache: dict[tuple[str, str], tuple[bool, str]] = field(default_factory=dict, compare=False, repr=False)
    """Maps (database, table) to whether the table is in the list, and to the error message if a pattern differs from
    the name only in letter case. The cache helps because the binlog filter checks the same tables in every transaction.
    """

    @classmethod
    def parse(cls, text: str, ignore_case: bool = False) -> Self:
        """Parse a comma-separated table list such as `shop.*,!shop.drafts`. Raises ValueError if the list
        is invalid.
        """
        if text.startswith(","):
            raise ValueError(_syntax_error_text(""))
        return cls.from_patterns(_LIST_ITEM_REGEX.findall(text) if text.strip() else (), ignore_case)

    @classmethod
    def from_patterns(cls, texts: Iterable[str], ignore_case: bool = False) -> Self:
        """Build a table list from individual patterns such as `shop.*` and `!shop.drafts`. Raises ValueError if a
        pattern is invalid.

        Set `ignore_case` if the source server uses `lower_case_table_names`.
        """
        found = {each.text: each for each in (_parse_table_pattern(text.strip()) for text in texts)}
        if not found:
            raise ValueError("must name at least one table, as DB.TABLE or DB.* (all tables of a database)")
        if len(found) > TABLE_PATTERNS_MAX:
            raise ValueError(f"must have at most {TABLE_PATTERNS_MAX} patterns of table names")
        included = [each for text, each in found.items() if not text.startswith("!")]
        excluded = [each for text, each in found.items() if text.startswith("!")]
        if not included:
            raise ValueError(
                "has only exclusions (table patterns with !): add the tables to exclude them from, such as DB.* or *.*"
            )

        def as_written(patterns: list[TablePattern]) -> _PatternIndex:
            return _PatternIndex(map(TablePattern.lower, patterns) if ignore_case else patterns)

        def unquoted(patterns: list[TablePattern]) -> _PatternIndex:
            return _PatternIndex(it.lower() for it in patterns if not ignore_case and "`" not in it.text)

        indexes = as_written(included), as_written(excluded), unquoted(included), unquoted(excluded)
        return cls(tuple(found), ignore_case, *indexes)

    def __str__(self) -> str:
        return ",".join(self.texts)

    @property
    def including_patterns(self) -> tuple[TablePattern, ...]:
        """The patterns that include tables in the list, which are those without `!`. With `ignore_case`, their names
        are in lower case.
        """
        return self._inclusion_index.patterns

    @property
    def excluding_patterns(self) -> tuple[TablePattern, ...]:
        """The patterns that exclude tables from the list, which are those that begin with `!`. With `ignore_case`,
        their names are in lower case.
        """
        return self._exclusion_index.patterns

    @property
    def has_all_tables(self) -> bool:
        """Whether the list has `*.*` and no exclusion."""
        is_any = (each.db == each.table == ANY_NAME_PATTERN for each in self.including_patterns)
        return any(is_any) and not self.excluding_patterns

    @property
    def exact_names(self) -> list[_DatabaseAndTable]:
        """The (database, table) pairs of the inclusion patterns `DB.TABLE` and `DB.*`, with None as the table for
        `DB.*`.

        Other patterns are left out, so the pairs describe the whole list only if `has_wildcards_or_exclusions` is
        false.
        """
        return [key for pattern in self.including_patterns if (key := pattern.exact_lookup_key)]

    def most_specific_pattern(self, db: str, table: str) -> str:
        """Return the text of the most specific pattern that puts `db`.`table` in this table list, preferring `DB.TABLE`
        to wildcards. Return "" if the table is not in the list.
        """
        found = self._inclusion_index.find_matching_patterns(
            self._lowercase_if_ignoring_case(db), self._lowercase_if_ignoring_case(table)
        )
        return found[0].text if found and not self.is_table_excluded(db, table) else ""

    def matches(self, db: str, table: str) -> bool:
        """Return whether the table is in the list, or is the temporary copy that gh-ost or pt-online-schema-change has
        made of a listed table.

        Such a copy finally replaces the table, so a replica needs its rows too. For the same reason, the copy of an
        excluded table never matches.
        """
        return (self._match_cache.get((db, table)) or self._match_and_cache(db, table))[0]

    def is_table_excluded(self, db: str, table: str) -> bool:
        """Return whether an exclusion pattern (`!`) matches the table. For a temporary table of an online schema
        change, the original table's name counts too.
        """
        return bool(
            self._exclusion_index.find_matches_for_exclusion(
                self._lowercase_if_ignoring_case(db), self._lowercase_if_ignoring_case(table)
            )
        )

    def is_blocked_by_exclusion(self, db: str, table: str) -> bool:
        """Return whether an exclusion pattern (one that begins with `!`) matches the table, even in a different letter
        case. Adding such a table to the list would have no effect.
        """
        slips = self._lowercase_exclusion_index.find_matches_for_exclusion(db.lower(), table.lower())
        return bool(slips) or self.is_table_excluded(db, table)

    def may_match_in_database(self, db: str) -> bool:
        """Return whether this table list could match some table in the database `db`, including tables that do not
        exist yet.
        """
        db = self._lowercase_if_ignoring_case(db)
        excluded = [
            *self._exclusion_index.patterns_for_database(db),
            *(
                it
                for it in self._lowercase_exclusion_index.patterns_for_database(db.lower())
                if it.table == ANY_NAME_PATTERN
            ),
        ]
        return any(
            not any(exclusion.table.matches_all_names_of(pattern.table) for exclusion in excluded)
            for pattern in self._inclusion_index.patterns_for_database(db)
        )

    def has_exact_database_name(self, db: str) -> bool:
        """Return whether an inclusion pattern spells out the database name `db`, as `shop.*` does, instead of matching
        it through a wildcard, as `*.orders` does.
        """
        db = self._lowercase_if_ignoring_case(db)
        return any(pattern.db.exact_name == db for pattern in self.including_patterns)

    def describe_letter_case_mismatch(self, db: str, table: str) -> str:
        """Return an error message if a pattern would match this table except for letter case, such as `Shop.*` for the
        database `shop`. Otherwise return "".
        """
        return (self._match_cache.get((db, table)) or self._match_and_cache(db, table))[1]

    def inclusions_without_match(self, tables: Iterable[tuple[str, str]]) -> tuple[str, ...]:
        """Return the inclusion patterns that match none of `tables`, which usually indicates a typo. Tables that an
        exclusion removes do not count as matches.
        """
        return self._patterns_without_match(
            self._inclusion_index, (it for it in tables if not self.is_table_excluded(*it))
        )

    def exclusions_without_match(self, tables: Iterable[tuple[str, str]]) -> tuple[str, ...]:
        """Return the exclusion patterns (those that begin with `!`) that match none of `tables`, which usually
        indicates a typo.
        """
        return self._patterns_without_match(self._exclusion_index, tables)

    def patterns_with_tables_added(self, more: Sequence[str]) -> list[str]:
        """Return this list's pattern texts, extended by `more`, whose patterns each name a single table.

        Exclusions (`!`) that match an added table are removed, because they would override the new pattern.
        """
        lifted = {
            (exclusion.db, exclusion.table)
            for text in (more if self.excluding_patterns else ())
            for db, table in TablePatterns.from_patterns([text], self.ignore_case).exact_names
            for exclusion in self._exclusion_index.find_matches_for_exclusion(db, table or "")
        }

        def is_lifted(text: str) -> bool:
            pattern = _parse_table_pattern(text).lower() if self.ignore_case else _parse_table_pattern(text)
            return text.startswith("!") and (pattern.db, pattern.table) in lifted

        return list(dict.fromkeys([*(it for it in self.texts if not is_lifted(it)), *more]))

    def _patterns_without_match(self, index: _PatternIndex, tables: Iterable[tuple[str, str]]) -> tuple[str, ...]:
        left = dict.fromkeys(pattern.text for pattern in index.patterns)
        for db, table in tables:
            if not left:
                break
            for pattern in index.find_matching_patterns(
                self._lowercase_if_ignoring_case(db), self._lowercase_if_ignoring_case(table)
            ):
                left.pop(pattern.text, None)
        return tuple(left)

    def _match_and_cache(self, db: str, table: str) -> tuple[bool, str]:
        """Compute, cache and return whether the table is in this table list, together with an error message if a
        pattern differs from the table's name only in letter case.
        """
        included, names = (
            self._inclusion_index,
            (self._lowercase_if_ignoring_case(db), self._lowercase_if_ignoring_case(table)),
        )
        if self.is_table_excluded(db, table):
            is_listed, slips = False, []
        elif included.patterns_including(*names) or (
            is_schema_change_copy(table) and included.patterns_for_original_table(*names)
        ):
            # Treat the table as excluded if a `!` pattern matches it in a different letter case. A typo in the case
            # must not reveal a table that the user meant to hide.
            slips = self._lowercase_exclusion_index.find_matches_for_exclusion(db.lower(), table.lower())
            is_listed = not slips
        else:
            is_listed, slips = (False, self._lowercase_inclusion_index.patterns_including(db.lower(), table.lower()))
        if len(self._match_cache) >= _CACHED_MATCHES_MAX:
            self._match_cache.clear()
        verdict = is_listed, _wrong_case_message(slips[0], db, table) if slips else ""
        self._match_cache[db, table] = verdict
        return verdict

    def _lowercase_if_ignoring_case(self, name: str) -> str:
        return name.lower() if self.ignore_case else name


def list_widening_patterns(before: Sequence[str], after: Sequence[str]) -> list[str]:
    """List the new patterns and the lost exclusions through which `after` may have a table that `before` has not.

    An empty list of patterns stands for all tables.
    """
    old, new = (TablePatterns.from_patterns(texts or ["*.*"]) for texts in (before, after))
    included, excluded = _PatternIndex(old.including_patterns), _PatternIndex(new.excluding_patterns)
    # An exclusion also hides a table whose name differs in case.
    wanted = _PatternIndex(map(TablePattern.lower, new.including_patterns))
    added = [each for each in new.including_patterns if not included.covers(each) and not excluded.covers(each)]
    lost = [each for each in old.excluding_patterns if not excluded.covers(each) and wanted.overlaps(each.lower())]
    return [each.text for each in (*added, *lost)]


def has_wildcards_or_exclusions(texts: Iterable[str]) -> bool:
    """Return whether any table pattern is an exclusion (`!`) or uses a wildcard other than `DB.*`."""
    unquoted = (_BACKTICKED_NAME_REGEX.sub("q", text) for text in texts)
    return any(text.startswith("!") or "*" in text.removesuffix(".*") for text in unquoted)


def exact_table_pattern(db: str, table: str) -> str:
    """Return the pattern that matches only this table, with backticks where needed."""
    return ".".join(name if re.fullmatch(r"[\w$-]+", name) else f"`{name.replace('`', '``')}`" for name in (db, table))


def is_schema_change_copy(table: str) -> bool:
    """Return whether `table` is named like a temporary table of gh-ost or pt-online-schema-change, such as
    `_orders_gho` or `_orders_new`.
    """
    return bool(_original_table_names(table))


def is_swapped_out_name(name: str, table: str) -> bool:
    """Return whether pt-online-schema-change may give `table` this name when it swaps the altered copy in."""
    return name.endswith("_old") and table in _original_table_names(name)


def _wrong_case_message(pattern: TablePattern, db: str, table: str) -> str:
    seen = f"{db}.*" if pattern.table == ANY_NAME_PATTERN else f"{db}.{table}"
    return (
        f"--tables has {escape_and_truncate(pattern.text)}, but the source has {escape_and_truncate(seen)}, which "
        "differs in case: correct the pattern, or put its names in backticks if both exist"
    )


def _original_table_names(table: str) -> list[str]:
    """Return the possible names of the original table if `table` is a temporary table of gh-ost or
    pt-online-schema-change. For example, `_orders_gho` gives `["orders"]`. Any other name gives an empty list.
    """
    found = _SCHEMA_CHANGE_COPY_NAME_REGEX.fullmatch(table)
    if not found:
        return []
    prefix, name, suffix = found.groups()
    # pt-online-schema-change prepends underscores until its temporary table's name is unused. So `__t_new` may be a
    # copy of `t` or of `_t`; return all such candidates.
    if suffix in {"new", "old"}:
        return [prefix[:count] + name for count in range(len(prefix))]
    name = prefix[1:] + name
    return [name, _TIMESTAMP_SUFFIX_REGEX.sub("", name)] if suffix == "del" else [name]


def _original_table_name_prefixes(table: str) -> list[str]:
    """Return the possible prefixes of the original table's name, if `table` may be the truncated name of an online
    schema change's temporary table.

    gh-ost and pt-online-schema-change both cut such names to 64 characters: gh-ost before its suffix, and
    pt-online-schema-change at the end. gh-ost counts bytes.
    """
    lengths = len(table), len(table.encode(errors="replace"))
    if not table.startswith("_") or IDENTIFIER_CHARACTERS_MAX not in lengths:
        return []
    if originals := _original_table_names(table):
        return originals
    if bookkeeping := _GHOST_HELPER_TABLE_REGEX.fullmatch(table):
        return [bookkeeping[1]]
    name = _TRUNCATED_SUFFIX_REGEX.sub("", table)
    return [name[count:] for count in range(1, len(name) - len(name.lstrip("_")) + 1)]


def _parse_table_pattern(text: str) -> TablePattern:
    found = _TABLE_PATTERN_REGEX.fullmatch(text)
    if not found or not is_valid_utf8(text):
        raise ValueError(_syntax_error_text(text))
    sign, db, table = found.groups()
    return TablePattern(f"{sign}{db}.{table}", _parse_name_pattern(db, text), _parse_name_pattern(table, text))


def _parse_name_pattern(name: str, text: str) -> WildcardNamePattern:
    """Parse `name`, the database part or the table part of the pattern `text`, handling `*` wildcards and backticks.
    Raises ValueError if the name is malformed or too long.
    """
    parts, pieces = _NAME_PART_REGEX.findall(name), [""]
    for part in parts:
        if part.startswith("*"):
            pieces.append("")
        else:
            pieces[-1] += part[1:-1].replace("``", "`") if part.startswith("`") else part
    if len(pieces) == 1 and len(parts) > 1:
        raise ValueError(_syntax_error_text(text))
    if sum(map(len, pieces)) > IDENTIFIER_CHARACTERS_MAX:
        raise ValueError(
            f"has '{escape_and_truncate(text, 140)}': a database or table name has at most "
            f"{IDENTIFIER_CHARACTERS_MAX} characters"
        )
    return WildcardNamePattern(tuple(pieces))


def _syntax_error_text(text: str) -> str:
    if not text:
        return "has an empty pattern in the table list: write DB.TABLE or DB.* on each side of a comma"
    if text.count("`") % 2:
        advice = "a backtick is not closed"
    elif "%" in text:
        advice = "% is not a wildcard here; write * for any characters of a name"
    elif "." not in text:
        advice = "write DB.TABLE, or DB.* for all tables of a database"
    elif "!" in _BACKTICKED_NAME_REGEX.sub("q", text)[1:]:
        advice = "! excludes only at the beginning of a pattern; put a name with ! in backticks"
    else:
        advice = "write DB.TABLE or DB.*, with commas between them and unusual names in backticks"
    return f"has '{escape_and_truncate(text, 140)}': {advice}"
