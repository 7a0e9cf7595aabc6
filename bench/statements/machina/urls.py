"""The routes of Machina's installation guide."""

from django.urls import include, path

urlpatterns = [path("", include("machina.urls"))]
