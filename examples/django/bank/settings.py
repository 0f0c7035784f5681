import os

ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
INSTALLED_APPS = ["bank"]
ROOT_URLCONF = "bank.urls"
# libpq reads PGHOST, PGPORT and PGUSER itself.
DATABASES = {
    "default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
}
