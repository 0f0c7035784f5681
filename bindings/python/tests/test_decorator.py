"""How the decorator of each client derives the name of its lock."""

import functools

import pytest
from django.utils.decorators import method_decorator
from libraries import finish

import pawl


@pytest.fixture(params=[pawl.Client, pawl.AsyncClient])
def decorate(request):
    """Decorates a function that has the signature of `model`, and returns its lock's name."""
    locks = request.param("mem:decorator")

    def decorate(name, model):
        def blocking(*args, **kwargs):
            return pawl.current_lock().name

        async def asynchronous(*args, **kwargs):
            return blocking()

        function = blocking if request.param is pawl.Client else asynchronous
        return locks.lock(name)(functools.wraps(model)(function))

    yield decorate
    finish(locks.close())


def settle(amount, /, account, currency="EUR", **extra): ...
def plain(amount, account): ...
def opaque(*args, **kwargs): ...


@pytest.mark.parametrize(
    "get_name, expected",
    [
        (lambda account: account, "a"),
        (lambda account, kind="account": f"{kind}:{account}", "account:a"),
        (lambda *, account, amount: f"{account}:{amount}", "a:100"),
        (lambda account, **_: account, "a"),
        (lambda currency="USD": currency, "EUR"),
        (lambda bank: bank, "b"),
        (lambda bank="none": bank, "b"),
        (lambda **named: "{bank}:{account}".format(**named), "b:a"),
        (functools.partial(lambda kind, account: kind + account, kind="k"), "ka"),
        ("{stock}:tea", "{stock}:tea"),
    ],
)
def test_arguments_are_passed_by_name(decorate, get_name, expected):
    locked = decorate(get_name, settle)
    assert finish(locked(100, "a", bank="b")) == expected
    assert finish(locked(100, bank="b", account="a")) == expected


def test_a_method_offers_self(decorate):
    class Bank:
        code = "b"
        pay = decorate(lambda to, self, sep=":": self.code + sep + to, lambda self, to, *sums: None)

    assert finish(Bank().pay("a", 1, 2)) == "b:a"


def test_djangos_method_decorator_does_not_shift_the_arguments(decorate):
    class Bank:
        @method_decorator(functools.partial(decorate, lambda account: f"account:{account}"))
        def pay(self, account, amount=0): ...

    assert finish(Bank().pay(7, 100)) == "account:7"
    assert finish(Bank().pay(account=7)) == "account:7"


@pytest.mark.parametrize(
    "get_name, model",
    [
        (lambda acount, amount: acount, plain),
        (lambda *args: args[0], plain),
        (lambda account, /: account, plain),
        (lambda account="none": account, opaque),
        ("account:{}".format, plain),
        ("account:{account}", plain),
        (["bank", "account:{account.id}"], plain),
    ],
)
def test_a_name_that_cannot_be_supplied_is_refused_at_decoration(decorate, get_name, model):
    with pytest.raises(TypeError, match="lambda account"):
        decorate(get_name, model)


def test_a_missing_keyword_fails_the_call(decorate):
    locked = decorate(lambda account: account, opaque)
    assert finish(locked(account="a")) == "a"
    with pytest.raises(TypeError, match="account"):
        finish(locked("a"))


def keyword_session(amount, account, currency="EUR", *, session): ...
def task(self, account, amount): ...
def first_session(session, account, amount): ...


class Bank:
    def last_session(self, account, session): ...


@pytest.mark.parametrize(
    "model, args, kwargs",
    [
        (keyword_session, (100, "a"), {}),
        (Bank.last_session, (object(), "a"), {}),
        (first_session, (), {"account": "a", "amount": 100}),
        (plain, (100, "a"), {"retries": 3}),
    ],
)
def test_an_inner_decorator_may_supply_or_remove_arguments(decorate, model, args, kwargs):
    assert finish(decorate(lambda account: account, model)(*args, **kwargs)) == "a"


@pytest.mark.parametrize(
    "get_name, model, args, kwargs",
    [
        (lambda account: account, first_session, ("a", "100"), {}),
        (lambda account: account, task, ("a", "100"), {}),
        (lambda session="none": session, keyword_session, (100, "a"), {}),
        (lambda currency: currency, keyword_session, (100, "a"), {"unit": "USD"}),
    ],
)
def test_an_argument_that_it_may_change_is_not_guessed(decorate, get_name, model, args, kwargs):
    with pytest.raises(TypeError, match="inner decorator"):
        finish(decorate(get_name, model)(*args, **kwargs))
