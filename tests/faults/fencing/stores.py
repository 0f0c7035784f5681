"""Drives the code blocks of docs/fencing.md, with one class per store.

An instance is one client with its own connection. A change is None for a seal, (ACCOUNT, BALANCE)
for a write, or (ACCOUNT, None) for a delete. Blocks that contain an example of a write get the
change in its place. `pause` is called as late as possible before the change takes effect.

A client seals before its first write with a grant, and not again. So it is the check that must
refuse an old holder's later write. Tests reuse grants, so the binding's seals are repeatable here.
programs.py tests strict ones.

A naive instance differs in one detail, which lets a write that is in flight pass a seal.
"""

import base64
import concurrent.futures
import contextlib
import functools
import http.client
import json
import logging
import re
import sqlite3
import threading
import types
from pathlib import Path
from unittest import mock

from harness import process, servers
from harness.proxy import Proxy

from . import downloads
from .binding import pawl

PAGE = (Path(__file__).parents[3] / "docs/fencing.md").read_text(encoding="utf-8")
ACCOUNTS = "CREATE TABLE IF NOT EXISTS accounts (id integer PRIMARY KEY, balance bigint)"
EXAMPLE = '.execute("UPDATE accounts SET balance = 90 WHERE id = 7")'


def blocks(heading, language):
    section = re.search(rf"^#+ {heading}\n(.*?)(?=^#+ |\Z)", PAGE, flags=re.M | re.S)[1]
    return re.findall(rf"^```{language}\n(.*?)^```$", section, flags=re.M | re.S)


def replace(text, old, new):
    assert text.count(old) == 1, f"the page must contain {old!r} once in:\n{text}"
    return text.replace(old, new)


class Store:
    heading = None
    start = None  # starts the server, which becomes the attribute `server`
    mistake = None  # (OLD, NEW): the edit that makes the block naive
    accepts_any_token = True  # even one that is far ahead of the clock

    def __init__(self, naive=False):
        self.naive = naive
        self.sealed = set()
        self.connect()

    def must_seal(self, grant, change):
        is_first = (grant.name, grant.token) not in self.sealed
        self.sealed.add((grant.name, grant.token))
        return is_first or not change

    def holding(self, grant, change):
        """Returns a client whose lock is `grant`, which may have been released long ago."""

        def lock(name, seal, timeout):
            if self.must_seal(grant, change):
                pawl.seal(seal, grant)
            return contextlib.nullcontext(grant)

        return types.SimpleNamespace(lock=lock)

    def code(self):
        """Returns the block, without the paragraphs that connect if it takes a lock."""
        code = blocks(self.heading, "python")[0]
        if "locks.lock" in code:
            code = code.split("\n\n")[-1]
        return replace(code, *self.mistake) if self.naive and self.mistake else code

    def define(self, **names):
        """Runs the block with these global names, and returns them with its definitions."""
        names["pawl"] = pawl
        exec(self.code(), names)
        return names

    def connect(self):
        pass

    def install(self):
        pass

    def forget_data(self):
        """Removes the data of earlier tests, if it slows the store down."""


# --- SQL ---


@contextlib.contextmanager
def check_in_advance(db, lock):
    with pawl.transaction(db, lock):
        pass
    yield
    db.commit()


class Sql(Store):
    mistake = ("pawl.transaction", "check_in_advance")
    upsert = "ON CONFLICT (id) DO UPDATE SET"

    def query(self, statement):
        cursor = self.db.cursor()
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None

    def install(self):
        pawl.install(self.db)
        self.query(ACCOUNTS)

    def apply(self, change, pause):
        pause()
        if not change:
            return
        account, balance = change
        if balance is None:
            self.query(f"DELETE FROM accounts WHERE id = {account}")
        else:
            self.query(
                f"INSERT INTO accounts VALUES ({account}, {balance}) "
                f"{self.upsert} balance = {balance}"
            )

    def run(self, grant, change, pause):
        code = replace(self.code(), EXAMPLE, "; apply()")
        exec(
            code,
            {
                "pawl": pawl,
                "db": self.db,
                "locks": self.holding(grant, change),
                "check_in_advance": check_in_advance,
                "apply": lambda: self.apply(change, pause),
            },
        )

    def read(self, grant, account):
        rows = self.query(f"SELECT balance FROM accounts WHERE id = {account}")
        return rows[0][0] if rows else None


class PostgreSQL(Sql):
    heading = "PostgreSQL"
    dialect = "postgresql"
    start = servers.PostgreSQL
    accepts_any_token = False

    def connect(self):
        import psycopg

        self.db = psycopg.connect(self.server.url, autocommit=True)


class Serializable(PostgreSQL):
    def connect(self):
        super().connect()
        self.query("SET default_transaction_isolation = serializable")

    def run(self, grant, change, pause):
        from psycopg.errors import SerializationFailure

        while True:
            with contextlib.suppress(SerializationFailure):
                return super().run(grant, change, pause)


class MariaDB(Sql):
    heading = "MySQL and MariaDB"
    dialect = "mariadb"
    start = servers.MySQL
    upsert = "ON DUPLICATE KEY UPDATE"

    def connect(self):
        import pymysql

        port = self.server.port
        self.db = pymysql.connect(
            host="127.0.0.1",
            port=port,
            user="pawl",
            password="secret",
            database="test",
            autocommit=True,
        )


class MySQL(MariaDB):
    dialect = "mysql"
    start = downloads.oracle_mysql


class SQLite(Sql):
    heading = "SQLite"
    dialect = "sqlite"
    file = "bank.db"
    journal_mode = "DELETE"
    start = process.temporary_directory

    def connect(self):
        self.db = sqlite3.connect(self.server / self.file, timeout=600, check_same_thread=False)
        self.query("PRAGMA synchronous = off")
        self.query(f"PRAGMA journal_mode = {self.journal_mode}")


class SQLiteWal(SQLite):
    """Has its own database, because one cannot leave this mode while it has other connections."""

    file = "wal.db"
    journal_mode = "WAL"


class PlainSql:
    """Runs the section's last two blocks in place of the binding."""

    def run_block(self, index, grant):
        text = blocks(self.heading, "sql")[index].replace(":lock", f"'{grant.name}'")
        try:
            for statement in text.replace(":token", str(grant.token)).split(";"):
                self.query(statement)
        except self.db.Error as error:
            self.query("ROLLBACK")
            if self.is_stale(error):
                raise pawl.StaleToken from error
            raise

    def run(self, grant, change, pause):
        if self.must_seal(grant, change):
            self.run_block(-2, grant)
        self.query("BEGIN")
        self.run_block(-1, grant)
        if self.naive:
            self.query("COMMIT AND CHAIN")
        self.apply(change, pause)
        self.query("COMMIT")


class PlainPostgreSQL(PlainSql, PostgreSQL):
    heading = "PostgreSQL in SQL"

    def is_stale(self, error):
        return error.sqlstate == "PW001"


class PlainMariaDB(PlainSql, MariaDB):
    heading = "MySQL in SQL"

    def is_stale(self, error):
        return "pawl_stale_token" in str(error)


class PlainMySQL(PlainMariaDB, MySQL):
    pass


class Http(PostgreSQL):
    heading = "HTTP services"

    def connect(self):
        import flask
        from werkzeug.serving import make_server

        def handle(db, account):
            if flask.request.method == "GET" and account and self.read(None, account) is None:
                flask.abort(404)
            balance = int(flask.request.data) if flask.request.method == "PUT" else None
            self.apply(None if flask.request.method == "GET" else (account, balance), self.pause)
            return ""

        super().connect()
        app = flask.Flask("bank")
        pool = types.SimpleNamespace(connection=lambda: contextlib.nullcontext(self.db))
        self.define(
            app=app,
            request=flask.request,
            pool=pool,
            handle=handle,
            check_in_advance=check_in_advance,
        )

        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.web = make_server("127.0.0.1", 0, app)
        threading.Thread(target=self.web.serve_forever, daemon=True).start()

    def request(self, grant, method, account, balance=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.web.port)) as client:
            client.request(
                method,
                f"/banks/{grant.name}/accounts/{account}",
                str(balance),
                {"Fencing-Token": str(grant.token)},
            )
            return client.getresponse().status

    def run(self, grant, change, pause):
        self.pause = pause
        account, balance = change or (0, None)
        method = "DELETE" if change else "GET"
        if balance is not None:
            method = "PUT"

        status = self.request(grant, method, account, balance)
        if status == 409:
            raise pawl.StaleToken
        assert status == 200, status


# --- stores that check and write in one request ---


class OneRequest(Store):
    """A write cannot pause after its check. The naive variant checks in a request of its own."""

    def check(self, grant):
        self.fenced(grant, None)

    def run(self, grant, change, pause):
        if self.naive and change:
            self.check(grant)
            pause()
            self.unfenced(grant, change)
        else:
            pause()
            self.fenced(grant, change)


class Redis(OneRequest):
    heading = "Redis"
    start = servers.Redis

    def connect(self):
        import redis

        self.redis = redis.Redis("127.0.0.1", self.server.port)

    @staticmethod
    def script(change):
        """Returns a script that changes the hash at its last key."""
        if not change:
            return ""
        account, balance = change
        if balance is None:
            return f"redis.call('HDEL', KEYS[#KEYS], {account})"
        return f"redis.call('HSET', KEYS[#KEYS], {account}, {balance})"

    def fenced(self, grant, change):
        code = replace(self.code(), "lock, script,", "lock, change,")
        code = replace(code, "{bank}:log", f"{{{grant.name}}}:balances")
        exec(
            code,
            {
                "pawl": pawl,
                "redis": self.redis,
                "locks": self.holding(grant, change),
                "change": self.script(change),
            },
        )

    def unfenced(self, grant, change):
        self.redis.eval(self.script(change), 1, f"{{{grant.name}}}:balances")

    def read(self, grant, account):
        balance = self.redis.hget(f"{{{grant.name}}}:balances", account)
        return balance and int(balance)


class RedisCluster(Redis):
    start = servers.RedisCluster

    def connect(self):
        import redis

        logging.getLogger("redis.cluster").disabled = True  # It logs every refusal.
        self.redis = redis.RedisCluster("127.0.0.1", self.server.ports[0])


class PlainRedis(Redis):
    heading = "Redis in Lua"

    def check(self, grant):
        self.fenced(grant, (0, None))  # its seal cannot be repeated

    def fenced(self, grant, change):
        from redis import ResponseError

        seal, check = blocks(self.heading, "lua")
        keys = [f"pawl_fence:{{{grant.name}}}", f"{{{grant.name}}}:balances"]
        try:
            if self.must_seal(grant, change):
                self.redis.eval(seal, 1, keys[0], grant.token)
            self.redis.eval(check + self.script(change), 2, *keys, grant.token)
        except ResponseError as error:
            if "stale token" in str(error):
                raise pawl.StaleToken from error
            raise


class Files(OneRequest):
    """Each account is a file, which contains null after a delete."""

    heading = "Files"
    start = process.temporary_directory
    accepts_any_token = False

    def fenced(self, grant, change):
        if not change:
            return self.holding(grant, None).lock(grant.name, self.server, None)
        code = replace(self.code(), "daily.html", str(change[0]))
        code = replace(code, "<h1>Report</h1>", json.dumps(change[1]))
        exec(code, {"pawl": pawl, "directory": self.server, "locks": self.holding(grant, change)})

    def unfenced(self, grant, change):
        draft = self.server / f"draft.{grant.token}"
        draft.write_text(json.dumps(change[1]))
        draft.replace(self.server / str(change[0]))

    def read(self, grant, account):
        file = self.server / str(account)
        return json.loads(file.read_text()) if file.exists() else None


# --- the classes of "Other stores" ---


class Recipe(Store):
    """The attribute `recipe` is an instance of the block's class."""

    edit = None  # (OLD, NEW): breaks the block, whether or not the instance is naive
    lax_seal = lax_write = None  # the edits that accept an equal token, and an unsealed one

    def code(self):
        return replace(super().code(), *self.edit) if self.edit else super().code()

    def fenced(self, grant, change):
        if self.must_seal(grant, change):
            self.recipe.seal(grant)
        if change:
            self.write(grant, change)

    def check(self, grant):
        self.fenced(grant, (0, None))  # a seal cannot be repeated

    def losing_replies(self, is_lost):
        """Returns a client whose connection breaks in place of a reply, if is_lost() is true."""
        proxy = Proxy(self.server.port)
        proxy.replies.rewrite = lambda data: b"" if is_lost() else data
        server = types.SimpleNamespace(port=proxy.ports[0])
        return type("Proxied", (type(self),), {"server": server})()


class Etcd(Recipe, OneRequest):
    heading = "etcd"
    start = servers.Etcd
    lax_seal = ("lock.token - 1", "lock.token")
    lax_write = (
        'fence | {"target": "VALUE", "result": "EQUAL"} for fence in fences',
        'self._fence(lock.name, lock.token + 1) | {"target": "VALUE", "result": "LESS"}',
    )

    def connect(self):
        import etcd3gw

        self.etcd = etcd3gw.Etcd3Client("127.0.0.1", self.server.port, api_path="/v3/")
        self.etcd.session.trust_env = False
        self.recipe = self.define()["EtcdStore"](self.etcd)

    @staticmethod
    def request(change):
        key, value = (base64.b64encode(json.dumps(part).encode()).decode() for part in change)
        return {"request_put": {"key": key, "value": value}}

    def write(self, grant, change):
        self.recipe.write(grant, self.request(change))

    def unfenced(self, grant, change):
        self.etcd.transaction({"success": [self.request(change)]})

    def read(self, grant, account):
        return json.loads((self.etcd.get(str(account)) or ["null"])[0])


class Cassandra(Recipe, OneRequest):
    heading = "Cassandra"
    start = downloads.Cassandra
    lax_seal = ("IF fence < %s", "IF fence <= %s")
    lax_write = ("IF fence = %s", "IF fence <= %s")

    @staticmethod
    @functools.cache
    def open_session(port):
        from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile
        from cassandra.policies import RoundRobinPolicy

        class TwoNodes(RoundRobinPolicy):
            """Offers the only node twice, so that the driver can repeat a statement."""

            def make_query_plan(self, *arguments):
                return list(super().make_query_plan(*arguments)) * 2

        profile = ExecutionProfile(load_balancing_policy=TwoNodes(), request_timeout=600)
        return Cluster(
            ["127.0.0.1"],
            port,
            execution_profiles={EXEC_PROFILE_DEFAULT: profile},
            connect_timeout=60,
            control_connection_timeout=60,
        ).connect()

    def connect(self):
        self.session = self.open_session(self.server.port)
        self.recipe = self.define()["CassandraStore"](self.session)

    def losing_replies(self, is_lost):
        """Replaces the reply in the driver, because a proxy would disconnect both of TwoNodes."""
        from cassandra.cluster import ResponseFuture
        from cassandra.connection import ConnectionShutdown

        receive, client = ResponseFuture._set_result, type(self)()
        threads = concurrent.futures.ThreadPoolExecutor()  # is_lost needs the driver's own thread

        def deliver(future, host, connection, pool, reply):
            reply = ConnectionShutdown("lost") if is_lost() else reply
            receive(future, host, connection, pool, reply)

        def intercept(future, *arguments):
            if getattr(future.query, "is_unreliable", False):
                threads.submit(deliver, future, *arguments)
            else:
                receive(future, *arguments)

        def execute(statement, values):
            statement.is_unreliable = True
            with mock.patch.object(ResponseFuture, "_set_result", intercept):
                return self.session.execute(statement, values)

        client.recipe.session = types.SimpleNamespace(execute=execute)
        return client

    def install(self):
        self.session.execute(
            "CREATE KEYSPACE test WITH replication = "
            "{'class': 'SimpleStrategy', 'replication_factor': 1}"
        )
        self.session.set_keyspace("test")
        self.session.execute(blocks(self.heading, "sql")[0])

    @staticmethod
    def statement(grant, change):
        account, balance = change
        if balance is None:
            return "DELETE FROM accounts WHERE bank = %s AND id = %s;", [grant.name, account]
        return "INSERT INTO accounts (bank, id, balance) VALUES (%s, %s, %s);", [
            grant.name,
            *change,
        ]

    def write(self, grant, change):
        self.recipe.write(grant, *self.statement(grant, change))

    def unfenced(self, grant, change):
        self.session.execute(*self.statement(grant, change))

    def read(self, grant, account):
        from cassandra import ConsistencyLevel
        from cassandra.query import SimpleStatement

        select = SimpleStatement(
            "SELECT balance FROM accounts WHERE bank = %s AND id = %s",
            consistency_level=ConsistencyLevel.SERIAL,
        )
        row = self.session.execute(select, [grant.name, account]).one()
        return row and row.balance


class DynamoDB(Recipe, OneRequest):
    """moto runs in this process. Its transactions are not atomic, so calls take turns."""

    heading = "DynamoDB"
    start = downloads.install_clients
    turn = threading.RLock()
    lax_seal = ("fence < :token", "fence <= :token")
    lax_write = ('grant, "fence = :token"', 'grant, "fence <= :token"')

    @staticmethod
    @functools.cache
    def emulate():
        import boto3
        import moto

        emulator = moto.mock_aws()
        emulator.start()
        process.defer(emulator.stop)
        return boto3.client("dynamodb", region_name="us-east-1")

    def connect(self):
        self.dynamodb = self.emulate()
        self.recipe = self.define()["DynamoStore"](region_name="us-east-1")

    def losing_replies(self, is_lost):
        from botocore.exceptions import ConnectionClosedError

        def after_moto(request, **_):
            if is_lost():
                raise ConnectionClosedError(endpoint_url=request.url)

        client = type(self)()
        client.recipe.client.meta.events.register_last("before-send", after_moto)
        return client

    def install(self):
        for table, key, kind in ("pawl_fence", "name", "S"), ("accounts", "id", "N"):
            self.dynamodb.create_table(
                TableName=table,
                BillingMode="PAY_PER_REQUEST",
                KeySchema=[{"AttributeName": key, "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": key, "AttributeType": kind}],
            )

    def forget_data(self):
        for table in "pawl_fence", "accounts":  # moto copies them for each transaction
            self.dynamodb.delete_table(TableName=table)
        self.install()

    @staticmethod
    def writes(change):
        account, balance = change
        key = {"id": {"N": str(account)}}
        if balance is None:
            return [{"Delete": {"TableName": "accounts", "Key": key}}]
        return [{"Put": {"TableName": "accounts", "Item": key | {"balance": {"N": str(balance)}}}}]

    def fenced(self, grant, change):
        with self.turn:
            super().fenced(grant, change)

    def write(self, grant, change):
        self.recipe.write(grant, *self.writes(change))

    def unfenced(self, grant, change):
        with self.turn:
            self.dynamodb.transact_write_items(TransactItems=self.writes(change))

    def read(self, grant, account):
        with self.turn:
            get = {"TableName": "accounts", "Key": {"id": {"N": str(account)}}}
            (reply,) = self.dynamodb.transact_get_items(TransactItems=[{"Get": get}])["Responses"]
        return int(reply["Item"]["balance"]["N"]) if "Item" in reply else None


class PausingRecipe(Recipe):
    """A write can pause after its check, and then calls the attribute `pause`."""

    def pause(self):
        pass

    def run(self, grant, change, pause):
        with mock.patch.object(self, "pause", pause):
            self.fenced(grant, change)


class MongoDB(PausingRecipe):
    heading = "MongoDB"
    start = downloads.MongoDB
    mistake = ('{"$inc": {"uses": 1}}', '{"$max": {"token": 0}}')
    lax_seal = (">= lock.token", "> lock.token")
    lax_write = (' or fence["token"] < grant.token', "")

    def connect(self):
        import pymongo

        self.db = pymongo.MongoClient("127.0.0.1", self.server.port, directConnection=True).test
        self.recipe = self.define()["MongoStore"](self.db)

    def write(self, grant, change):
        def work(session):
            self.pause()
            account, balance = change
            if balance is None:
                self.db.accounts.delete_one({"_id": account}, session=session)
            else:
                self.db.accounts.replace_one(
                    {"_id": account}, {"balance": balance}, upsert=True, session=session
                )

        self.recipe.write(grant, work)

    def read(self, grant, account):
        return (self.db.accounts.find_one(account) or {}).get("balance")


class S3(PausingRecipe):
    heading = "S3"
    start = downloads.MinIO
    mistake = (', **index["condition"]', "")
    lax_seal = ('))["token"] < lock.token', '))["token"] <= lock.token')
    lax_write = ('if index["token"] < lock.token', "if False")

    def connect(self):
        import boto3

        def before_put(params, **_):
            if params["Key"].startswith("index/"):
                self.pause()

        self.s3 = boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{self.server.port}",
            region_name="us-east-1",
            aws_access_key_id="test",
            aws_secret_access_key="testtest",
        )
        self.s3.meta.events.register("before-parameter-build.s3.PutObject", before_put)
        self.recipe = self.define()["S3Store"](self.s3, "reports")

    def losing_replies(self, is_lost):
        """A proxy would also see "100 Continue", during which MinIO blocks other requests."""
        from botocore.exceptions import ConnectionClosedError
        from botocore.httpsession import URLLib3Session

        def send(request, **_):
            reply = URLLib3Session().send(request)
            if is_lost():
                raise ConnectionClosedError(endpoint_url=request.url)
            return reply

        client = type(self)()
        client.s3.meta.events.register("before-send", send)
        return client

    def install(self):
        self.s3.create_bucket(Bucket="reports")

    def write(self, grant, change):
        account, balance = change
        self.recipe.write(grant, {str(account): None if balance is None else str(balance)})

    def read(self, grant, account):
        key = self.recipe.index(grant.name)["keys"].get(str(account))
        return key and int(self.s3.get_object(Bucket="reports", Key=key)["Body"].read())
