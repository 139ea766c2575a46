"""One profile for all laws: the same examples in every run, no test asserts a duration, and a failure prints how to see
it again."""

from hypothesis import settings

from tests.property.effort import examples

settings.register_profile("project", deadline=None, derandomize=True, max_examples=examples(50), print_blob=True)
settings.load_profile("project")
