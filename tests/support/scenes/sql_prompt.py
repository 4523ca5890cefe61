"""An operator at a node's SQL prompt."""

import re
from typing import Any

import pymysql

from tests.support.cluster import LISTENER_PASSWORD, KingbusNode

OPERATOR = "operator"


def connect(port: int, user: str, password: str) -> pymysql.Connection[Any]:
    return pymysql.connect(host="127.0.0.1", port=port, user=user, password=password, ssl_disabled=True)


def answer(on: pymysql.Connection[Any], sql: str) -> object:
    """Names of columns and rows, or the error's number."""
    with on.cursor() as cursor:
        try:
            cursor.execute(sql)
        except pymysql.MySQLError as error:
            return error.args[0]
        rows = [tuple(map(_text, row)) for row in cursor.fetchall()]
        return [column[0] for column in cursor.description or ()], rows


def _text(value: object) -> str:
    text = value.decode() if isinstance(value, bytes) else str(value)
    return re.sub(r" AS ('(\\.|[^'\\])*'|<secret>) REQUIRE", " AS ... REQUIRE", text, flags=re.DOTALL)


def operator_at(node: KingbusNode) -> pymysql.Connection[Any]:
    """A second user of a listener, which administers."""
    body = {"addr": node.listen_address, "user": OPERATOR, "password": LISTENER_PASSWORD}
    node.ask("PUT", "/binlog/server/start", {**body, "admin": True})
    return connect(node.listen_port, OPERATOR, LISTENER_PASSWORD)
