"""Whose code an administrator runs. schema.bats tests this with each subcommand."""

import pytest
from faults.postgresql.common import connect_fails, next_token
from harness.libpawl import Client, Unsafe
from harness.process import defer

ATTRIBUTES = ["SUPERUSER", "CREATEROLE", "REPLICATION", "BYPASSRLS"]
ROLES = ["pg_execute_server_program", "pg_read_server_files", "pg_write_server_files"]


# Guarantees: pg-23
def test_every_kind_of_administrator_refuses_the_schema_of_another_role(server, bare):
    bare(f"ALTER DATABASE {bare.name} OWNER TO owner")
    Client(bare.url_as("owner")).init()
    next_token(bare.url_as("app"))

    for i, power in enumerate([*ATTRIBUTES, *(f"IN ROLE {role}" for role in ROLES)]):
        server(f"CREATE USER admin{i} {power}; CREATE USER member{i} IN ROLE admin{i}")
        defer(server, f"DROP USER member{i}, admin{i}")
        if power == "SUPERUSER":  # It is a member of every role, and so of the owner.
            continue
        for user in f"admin{i}", f"member{i}":
            connect_fails(bare.url_as(user), Unsafe, "whose code would run as administrator")


TRAP = (
    "CREATE FUNCTION public.trap() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END';"
    "CREATE TRIGGER trap BEFORE INSERT ON pawl.meta FOR EACH ROW"
)


# Guarantees: pg-23
@pytest.mark.parametrize(
    "plant, message",
    [
        ("GRANT CREATE ON SCHEMA pawl TO PUBLIC", "PUBLIC may create objects"),
        (f"{TRAP} WHEN (true) EXECUTE FUNCTION trap()", "trigger trap"),
        (
            f"{TRAP} EXECUTE FUNCTION trap(); ALTER FUNCTION trap OWNER TO app",
            "trigger trap",
        ),
        (
            "CREATE TABLE t (name text REFERENCES pawl.leases (name)); ALTER TABLE t OWNER TO app",
            "may run code that is owned by another role",
        ),
        ("ALTER TABLE pawl.meta OWNER TO pg_monitor", "is owned by role pg_monitor"),
    ],
    ids=["public", "condition", "trigger", "foreign key", "predefined role"],
)
def test_schema_that_another_role_can_extend_is_refused(db, plant, message):
    db(plant)
    for query in "", "?lease=on", "?schema-owner=postgres":
        connect_fails(db.url + query, Unsafe, message)
