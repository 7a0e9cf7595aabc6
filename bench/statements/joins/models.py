"""The wiki's tables."""

from __future__ import annotations

from datetime import datetime

from django.contrib.auth.models import User
from django.db import models
from django.db.models import CASCADE, PROTECT, SET_NULL, CharField, DateTimeField, ForeignKey, TextField


class Space(models.Model):
    name: CharField[str, str] = CharField(max_length=100, unique=True)


class Page(models.Model):
    space: ForeignKey[Space, Space] = ForeignKey(Space, CASCADE)
    parent: ForeignKey[Page | None, Page | None] = ForeignKey("self", SET_NULL, null=True)
    owner: ForeignKey[User, User] = ForeignKey(User, PROTECT)
    current: ForeignKey[Revision | None, Revision | None] = ForeignKey("Revision", SET_NULL, "+", null=True)
    title: CharField[str, str] = CharField(max_length=200, db_index=True)
    notice: CharField[str, str] = CharField(max_length=200, blank=True)
    created: DateTimeField[datetime, datetime] = DateTimeField(auto_now_add=True, db_index=True)


class Revision(models.Model):
    page: ForeignKey[Page, Page] = ForeignKey(Page, CASCADE)
    previous: ForeignKey[Revision | None, Revision | None] = ForeignKey("self", SET_NULL, null=True)
    # Null for an anonymous edit.
    author: ForeignKey[User | None, User | None] = ForeignKey(User, SET_NULL, null=True)
    comment: CharField[str, str] = CharField(max_length=200)
    text: TextField[str, str] = TextField()
    created: DateTimeField[datetime, datetime] = DateTimeField(auto_now_add=True, db_index=True)


class Link(models.Model):
    source: ForeignKey[Page, Page] = ForeignKey(Page, CASCADE, related_name="links")
    target: ForeignKey[Page, Page] = ForeignKey(Page, CASCADE, related_name="backlinks")
