"""The project's own client, with its defaults and one seed."""

from settings import HOSTS, keep_writing

from dynomite_mp.client import DynoRedis

client = DynoRedis(HOSTS[0])
keep_writing(lambda number: client.sadd("dyno", number))
