"""The application's tables. Each workload fills them differently."""

from django.db import models


class Owner(models.Model):
    class Meta:
        db_table = "owners"


class Item(models.Model):
    owner: "models.ForeignKey[Owner, Owner]" = models.ForeignKey(Owner, models.DO_NOTHING, db_constraint=False)
    views: "models.IntegerField[int, int]" = models.IntegerField()
    body: "models.TextField[str, str]" = models.TextField()

    class Meta:
        db_table = "items"


class Label(models.Model):
    """The other table, which no workload reads or writes."""

    text: "models.TextField[str, str]" = models.TextField()

    class Meta:
        db_table = "labels"
