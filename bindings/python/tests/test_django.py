"""Runs the README's Django files in a project, under Django's own test runner."""

import re
import subprocess
import sys

from libraries import Database
from support import DEADLINE, README, REDIS

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "urls"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
"""

URLS = """
from django.urls import path
from shop import views

urlpatterns = [path("", views.order), path("atomic", lambda request: views.order(request))]
"""

MODELS = """
from django.db import models

class Order(models.Model):
    item = models.TextField()
"""

TESTS = """
import pawl
from asgiref.sync import sync_to_async
from django.core.management import call_command
from django.db import connection, transaction
from django.test import RequestFactory, TestCase, TransactionTestCase
from . import views
from .models import Order

class Cases:
    def test_the_view_writes(self):
        self.assertEqual(self.client.post("/", {"item": "tea"}).status_code, 201)
        self.assertEqual(Order.objects.count(), 1)

    async def test_an_async_view_calls_the_locked_block(self):
        await sync_to_async(views.order)(RequestFactory().post("/", {"item": "tea"}))
        self.assertEqual(await Order.objects.acount(), 1)

    def test_an_atomic_request_is_refused(self):
        with self.assertRaisesRegex(pawl.InvalidArgument, "non_atomic_requests"):
            self.client.post("/atomic", {"item": "tea"})

    def test_an_unfenced_write_is_refused(self):
        with self.assertRaises(pawl.BadToken), pawl.refusals(), transaction.atomic():
            Order.objects.create(item="tea")

    def test_a_stale_holder_is_refused(self):
        with views.locks.lock("orders", seal=connection) as stale:
            pass
        self.client.post("/", {"item": "tea"})
        with self.assertRaises(pawl.StaleToken), transaction.atomic():
            pawl.fence(connection, stale)

    def test_a_data_migration_can_write(self):
        with transaction.atomic():
            connection.cursor().execute("SET LOCAL pawl.bypass = on")
            Order.objects.create(item="tea")

class InTransaction(Cases, TestCase):
    pass

class Committing(Cases, TransactionTestCase):
    def test_the_commit_precedes_the_release(self):
        holders = []
        def observe(execute, *arguments):
            if "shop_order" in arguments[0]:
                transaction.on_commit(lambda: holders.extend(views.locks.inspect("orders")))
            return execute(*arguments)

        with connection.execute_wrapper(observe):
            self.client.post("/", {"item": "tea"})
        self.assertEqual(len(holders), 1)

    def test_the_migration_is_reversible(self):
        call_command("migrate", "shop", "0001")
        Order.objects.create(item="tea")
        call_command("migrate")
"""


def test_the_readme_works_under_the_test_runner(tmp_path):
    def write(path, text):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    def manage(*arguments):
        command = [sys.executable, "-m", "django", *arguments, "--settings=mysite.test_settings"]
        result = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE
        )
        assert result.returncode == 0, result.stderr
        return result.stderr

    files = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", README, re.DOTALL))
    database = Database("postgresql", tmp_path).django_settings() | {"ATOMIC_REQUESTS": True}
    write("mysite/settings.py", f"{SETTINGS}DATABASES = {dict(default=database)}")
    write("mysite/test_settings.py", files["mysite/test_settings.py"])
    write("urls.py", URLS)
    write("shop/__init__.py", "")
    write("shop/models.py", MODELS)
    write("shop/views.py", files["shop/views.py"].replace("redis://localhost", REDIS))
    write("shop/tests.py", TESTS)
    manage("makemigrations", "shop")

    write("shop/migrations/0002_fence.py", files["shop/migrations/0002_fence.py"])
    assert "Ran 14 tests" in manage("test", "shop")
