import os
from urllib.request import urlopen

import pawl
from django.db import connection, transaction

from . import app
from .models import Account

# The short lease is for the demonstration. The default is 15 seconds.
locks = pawl.Client(os.environ["LOCK_URL"], ttl=2)


@app.task(throws=(pawl.LockLost,))
@locks.lock(lambda account: f"account:{account}", timeout=60)
def collect(account):
    lock = pawl.current_lock()

    # A later transaction uses this read. After the seal, no earlier holder can write in between.
    pawl.seal(connection, lock)
    balance = Account.objects.get(id=account).balance

    # No transaction is open during the slow part.
    with urlopen(os.environ["BANK_URL"], timeout=120) as reply:
        amount = int(reply.read())

    try:
        with transaction.atomic():
            pawl.fence(connection, lock)
            Account.objects.filter(id=account).update(balance=balance + amount)
    except pawl.StaleToken as error:
        print(f"refused {amount}: {error}")  # a real application would queue the amount again
    else:
        print(f"credited {amount}")
