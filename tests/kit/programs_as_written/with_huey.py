"""huey, with results."""

from huey import RedisHuey
from ledger import IS_WORKER, URL, done, numbers

huey = RedisHuey(url=URL)
job = huey.task()(done)

if IS_WORKER:
    huey.create_consumer(workers=2).run()
else:
    results = {number: job(number) for number in numbers()}
    assert all(result(blocking=True, timeout=60) == number * 2 for number, result in results.items())
