"""The Sentinel client of redis-py."""

from redis.sentinel import Sentinel
from settings import HOSTS, TIMEOUT_S, keep_writing

timeouts = {"socket_timeout": TIMEOUT_S, "socket_connect_timeout": TIMEOUT_S}
sentinel = Sentinel([(host, 26379) for host in HOSTS], sentinel_kwargs={**timeouts, "retry": None}, **timeouts)
master = sentinel.master_for("mymaster")
keep_writing(lambda number: master.sadd("redis_py", number))
