"""django-cacheops, whose scripts find the cached queries of a changed row. Arguments: Redis URLs. It uses the first."""

import sys

import django  # type: ignore[import-not-found]
from django.apps import apps  # type: ignore[import-not-found]
from django.conf import settings  # type: ignore[import-not-found]
from django.core.management import call_command  # type: ignore[import-not-found]
from django.db import connection  # type: ignore[import-not-found]

settings.configure(
    DEBUG=True,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.sites", "cacheops"],
    CACHEOPS_REDIS=sys.argv[1],
    CACHEOPS={"sites.*": {"ops": "all", "timeout": 3600}},
)
django.setup()
call_command("migrate", verbosity=0)
sites = apps.get_model("sites.Site").objects


def check(name: str, domains: list[str], is_cached: bool) -> None:
    before = len(connection.queries)
    for limit in range(5, 10):
        assert [site.domain for site in sites.filter(name=name)[:limit]] == domains
    assert len(connection.queries) - before == (0 if is_cached else 5)


shop = sites.create(name="shop", domain="a")
sites.create(name="blog", domain="b")
check("shop", ["a"], is_cached=False)
check("shop", ["a"], is_cached=True)
check("blog", ["b"], is_cached=False)
shop.domain = "c"
shop.save()
check("shop", ["c"], is_cached=False)
check("blog", ["b"], is_cached=True)
shop.delete()
check("shop", [], is_cached=False)
call_command("invalidate", "sites.Site")
check("blog", ["b"], is_cached=False)
