"""The settings of Machina's installation guide, with its default permissions for members."""

from importlib import import_module
from pathlib import Path
from typing import Any

DJANGO_APPS = ["auth", "contenttypes", "sessions", "messages", "staticfiles"]
MACHINA_APPS = """forum forum_conversation forum_conversation.forum_attachments forum_conversation.forum_polls
    forum_feeds forum_moderation forum_search forum_tracking forum_member forum_permission""".split()
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "machina.apps.forum_permission.middleware.ForumPermissionMiddleware",
]
CONTEXT_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
    "machina.core.context_processors.metadata",
]
PERMISSIONS = """can_see_forum can_read_forum can_start_new_topics can_reply_to_topics can_edit_own_posts
    can_post_without_approval can_create_polls can_vote_in_polls can_download_file""".split()


def configure(files: Path) -> dict[str, Any]:
    templates = {"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}
    templates["DIRS"] = [import_module("machina").MACHINA_MAIN_TEMPLATE_DIR]
    return {
        "INSTALLED_APPS": [
            *(f"django.contrib.{name}" for name in DJANGO_APPS),
            *("mptt", "haystack", "widget_tweaks", "machina"),
            *(f"machina.apps.{name}" for name in MACHINA_APPS),
        ],
        "MIDDLEWARE": MIDDLEWARE,
        "TEMPLATES": [{**templates, "OPTIONS": {"context_processors": CONTEXT_PROCESSORS}}],
        "CACHES": {"machina_attachments": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}},
        "HAYSTACK_CONNECTIONS": {"default": {"ENGINE": "haystack.backends.simple_backend.SimpleEngine"}},
        "MACHINA_DEFAULT_AUTHENTICATED_USER_FORUM_PERMISSIONS": PERMISSIONS,
    }
