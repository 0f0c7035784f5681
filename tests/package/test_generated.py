"""The generated files that are committed match their sources."""

import pytest
from harness.command import pawl
from harness.process import SOURCE


@pytest.mark.lint
@pytest.mark.parametrize("dialect", ["postgresql", "mysql"])
def test_the_go_module_has_the_current_install_script(dialect):
    script = pawl("init", "--print", f"{dialect}://user@host/database")
    if (SOURCE / f"bindings/go/{dialect}.sql").read_text() != script:
        pytest.fail(f"{dialect}.sql is out of date; run bindings/go/generate")
