"""Logs in with Django's sessions and with Flask-Session, and reads each session again. Argument: a Redis URL."""

import sys

import flask  # type: ignore[import-not-found]
from django.conf import settings  # type: ignore[import-not-found]
from django.contrib.sessions.backends.cache import SessionStore  # type: ignore[import-not-found]
from flask_session import Session  # type: ignore[import-not-found]
from redis import Redis  # type: ignore[import-not-found]

LOGINS = 40
CACHE = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": sys.argv[1]}
settings.configure(SECRET_KEY="secret", CACHES={"default": CACHE})


def log_in() -> str:
    flask.session["user"] = flask.request.args["user"]
    return ""


app = flask.Flask(__name__)
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(sys.argv[1]))
Session(app)
app.add_url_rule("/login", "login", log_in)
app.add_url_rule("/user", "user", lambda: flask.session["user"])

for user in map(str, range(LOGINS)):
    # `django.contrib.auth.login` replaces the key of the visitor's session.
    session = SessionStore()
    session.create()
    session.cycle_key()
    session["user"] = user
    session.save()
    assert SessionStore(session.session_key)["user"] == user

    browser = app.test_client()
    assert browser.get(f"/login?user={user}").status_code == 200
    assert browser.get("/user").text == user
