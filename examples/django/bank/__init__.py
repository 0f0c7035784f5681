import os

from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "bank.settings")
app = Celery("bank", broker=os.environ["LOCK_URL"], include=["bank.tasks"])
app.conf.worker_prefetch_multiplier = 1
