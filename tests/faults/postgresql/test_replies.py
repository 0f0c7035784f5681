"""A reply of the wrong shape is an error. It is not a grant, a free lock or a busy lock."""

from faults.postgresql.common import raises
from harness.libpawl import Client, Unreachable
from harness.process import scope

UNEXPECTED = "the server sent an unexpected reply"

# The type that pawl.lease returns, and its body.
LEASE_REPLIES = [
    ("SETOF pawl.lease_reply", "SELECT 'rejected', 0::int8, 'a', 1::int8, 1::int8 FROM pg_proc"),
    ("SETOF pawl.lease_reply", "SELECT pawl.lease_result(5) FROM generate_series(1, 2)"),
    ("SETOF pawl.lease_reply", "SELECT pawl.lease_result(5) WHERE false"),
    ("SETOF pawl.lease_reply", "SELECT pawl.lease_result(0)"),
    ("SETOF pawl.lease_reply", "SELECT pawl.lease_result(1::int8 << 53)"),
    ("pawl.lease_reply", "SELECT NULL::pawl.lease_reply"),
    ("pawl.lease_reply", "SELECT 'ok', NULL::int8, '', 1::int8, 1::int8"),
    ("pawl.lease_reply", "SELECT 'other', 5::int8, '', 1::int8, 1::int8"),
    ("pawl.lease_reply", "SELECT 'isolation', 5::int8, '', 1::int8, 1::int8"),
    ("pawl.lease_reply", "SELECT 'rejected', 5::int8, '', 1::int8, 1::int8 << 62"),
    ("text", "SELECT 'ok'"),
    ("TABLE (a text, b text, c text, d text, e text)", "SELECT 'ok', '5x', '', '1', '1'"),
]


def replace(db, signature, result, body):
    db(f"DROP FUNCTION {signature}")
    db(f"CREATE FUNCTION {signature} RETURNS {result} LANGUAGE sql AS $$ {body} $$")


def test_lease_reply_of_the_wrong_shape_is_an_error(db):
    for result, body in LEASE_REPLIES:
        replace(db, "pawl.lease(text, pawl.lease_request[], boolean, int8)", result, body)
        with scope(), raises(Unreachable, UNEXPECTED):
            Client(db.url + "?lease=on").acquire(wait=0)


def test_handshake_reply_without_a_row_is_an_error(db):
    replace(db, "pawl.admit(int8)", "SETOF text", "SELECT '' WHERE false")
    with raises(Unreachable, UNEXPECTED):
        Client(db.url).acquire(wait=0)
