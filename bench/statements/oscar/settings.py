"""The settings of Oscar's installation guide."""

from importlib import import_module
from pathlib import Path
from typing import Any

MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "oscar.apps.basket.middleware.BasketMiddleware",
    "django.contrib.flatpages.middleware.FlatpageFallbackMiddleware",
]
CONTEXT_PROCESSORS = [
    "django.template.context_processors.request",
    "django.template.context_processors.i18n",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
    "oscar.apps.search.context_processors.search_form",
    "oscar.apps.checkout.context_processors.checkout",
    "oscar.apps.communication.notifications.context_processors.notifications",
    "oscar.core.context_processors.metadata",
]


def configure(files: Path) -> dict[str, Any]:
    templates = {"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}
    return {
        **{name: value for name, value in vars(import_module("oscar.defaults")).items() if name.isupper()},
        "INSTALLED_APPS": [*import_module("oscar").INSTALLED_APPS, "sorl.thumbnail"],
        "MIDDLEWARE": MIDDLEWARE,
        "DATABASES": {"default": {"ATOMIC_REQUESTS": True}},
        "TEMPLATES": [{**templates, "OPTIONS": {"context_processors": CONTEXT_PROCESSORS}}],
        "HAYSTACK_CONNECTIONS": {"default": {"ENGINE": f"{__package__}.search.Engine", "PATH": files / "index.json"}},
        "SITE_ID": 1,
    }
