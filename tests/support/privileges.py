"""Users with exactly the privileges that a procedure declares."""

from collections.abc import Collection

from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.privileges import PrivilegeRequirements, format_grants_by_level
from kingbus.mysql.statements.statement import QualifiedTableName
from tests.support.servers import ADMIN_PASSWORD, MySQLServer


def format_grant_clauses(
    needs: PrivilegeRequirements, dialect: ReplicationSqlDialect, tables: Collection[QualifiedTableName] = ()
) -> list[str]:
    """Format the needs as clauses of GRANT, such as `SELECT, RELOAD ON *.*`."""
    return format_grants_by_level(
        (name, level)
        for need in needs
        for level in need.privilege_levels(tables)
        for name in need.privilege_names_for(dialect)
    )


def create_user(
    server: MySQLServer,
    name: str,
    needs: PrivilegeRequirements,
    *,
    tables: Collection[QualifiedTableName] = (),
    password: str = ADMIN_PASSWORD,
    is_logged: bool = False,
) -> str:
    """Create the user unless it exists, and return its name."""
    with server.connect() as connection, connection.cursor() as cursor:
        if cursor.execute("SELECT 1 FROM mysql.user WHERE user = %s", (name,)):
            return name
        cursor.execute("SELECT VERSION()")
        dialect = ReplicationSqlDialect.from_version_string(cursor.fetchall()[0][0])
        cursor.execute(f"SET sql_log_bin = {int(is_logged)}")
        cursor.execute("CREATE USER %s IDENTIFIED BY %s", (name, password))
        for privileges in format_grant_clauses(needs, dialect, tables):
            cursor.execute(f"GRANT {privileges} TO {name}")
    return name


def grant_as_advised(server: MySQLServer, hint: str) -> None:
    """Run the statements with which a refusal for lack of privileges ends."""
    with server.connect() as connection, connection.cursor() as cursor:
        for statement in hint.partition("as an administrator: ")[2].split("; "):
            cursor.execute(statement)
