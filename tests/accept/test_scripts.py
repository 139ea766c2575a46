"""Every acceptance script can be found, and has a short form."""

import inspect
import re
from collections import Counter

from tests.accept.__main__ import scripts


def test_scripts_have_distinct_names_without_numbers():
    found = scripts()
    assert [name for name, count in Counter(script.name for script in found).items() if count > 1] == []
    assert [script.name for script in found if re.search(r"_\d\d_", script.name)] == []


def test_a_script_takes_the_option_short_or_names_its_short_form():
    takes_it = re.compile(r'"--short"|\b(options|chosen_engines)\(argv')
    assert [script.name for script in scripts() if not isinstance(script.short, str)] == []
    default = [script for script in scripts() if script.short == "--short"]
    assert [one.name for one in default if not takes_it.search(inspect.getsource(inspect.getmodule(one.main)))] == []
