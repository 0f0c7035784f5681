import os
from urllib.request import urlopen

import pawl
from django.db import connection

from . import app
from .models import Account

# The short lease is for the demonstration. The default is 15 seconds.
locks = pawl.Client(os.environ["LOCK_URL"], ttl=2)


@app.task(throws=(pawl.LockLost,))
@locks.lock(lambda account: f"account:{account}", seal=connection, timeout=60)
def collect(account):
    # After the seal, no earlier holder can change what this reads.
    balance = Account.objects.get(id=account).balance

    # No transaction is open during the slow part.
    with urlopen(os.environ["BANK_URL"], timeout=120) as reply:
        amount = int(reply.read())

    try:
        with pawl.transaction(connection, pawl.current_lock()):
            Account.objects.filter(id=account).update(balance=balance + amount)
    except pawl.StaleToken as error:
        print(f"refused {amount}: {error}")  # a real application would queue the amount again
    else:
        print(f"credited {amount}")
