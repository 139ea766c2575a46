"""Flask-Caching, Flask-Session and Flask-Limiter, whose `limits` is asked with each of its strategies too."""

import os

import limits
from flask import Flask, session
from flask_caching import Cache
from flask_limiter import Limiter
from flask_session import Session
from ledger import URL, done, numbers
from redis import Redis

app = Flask(__name__)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(URL), CACHE_TYPE="RedisCache", CACHE_REDIS_URL=URL)
app.testing = True
Session(app)
cache, limiter = Cache(app), Limiter(lambda: str(os.getpid()), app=app, storage_uri=URL)
storage = limits.storage.storage_from_string(URL)
strategies = [kind(storage) for kind in limits.strategies.STRATEGIES.values()]


@app.get("/visit/<int:number>")
def visit(number):
    session["visits"] = session.get("visits", 0) + 1
    cache.set("last", number)
    return [session["visits"], cache.get("last")]


@app.get("/once/<int:number>")
@limiter.limit("1/day", key_func=lambda: str(session["visits"]) + session.sid)
def once(number):
    return ""


browser = app.test_client()
for visits, number in enumerate(numbers(), 1):
    assert browser.get(f"/visit/{number}").json == [visits, number]
    assert [browser.get(f"/once/{number}").status_code for _ in range(2)] == [200, 429]
    strategy = strategies[number % len(strategies)]
    assert [strategy.hit(limits.parse("1/year"), str(number)) for _ in range(2)] == [True, False]
    done(number)
