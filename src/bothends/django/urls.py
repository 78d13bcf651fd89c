"""The dashboard for a project's ``urls.py``: ``path("events/", include("bothends.django.urls"))``."""

from typing import Any

from django.core.exceptions import PermissionDenied
from django.db import connections
from django.http import HttpRequest, HttpResponse
from django.middleware.csrf import get_token
from django.urls import path
from django.utils.encoding import escape_uri_path, iri_to_uri
from django.views.decorators.csrf import csrf_protect

from bothends.django.conf import project_service
from bothends.django.exchange import query_of, response_of
from bothends.errors import ConfigError
from bothends.service.application import observed
from bothends.web import User
from bothends.web.hosted import SyncDashboardAdapter
from bothends.web.inputs import REQUEST_MAX

_hosted = SyncDashboardAdapter(lambda: observed(project_service()))


@csrf_protect  # also in a project without that middleware
def _dashboard(request: HttpRequest, /, bothends_page: str = "", **_: object) -> HttpResponse:
    if not hasattr(request, "user"):
        raise ConfigError(
            "the dashboard needs Django's login; add django.contrib.auth to INSTALLED_APPS, and SessionMiddleware and "
            "AuthenticationMiddleware to MIDDLEWARE"
        )
    root = (request.META["SCRIPT_NAME"].rstrip("/") + request.path_info).removesuffix(bothends_page).rstrip("/")
    page = "/" + bothends_page.removeprefix("/")
    user: Any = request.user
    if not user.is_authenticated:
        return _to_login(request, root, page)
    operates = user.has_perm("bothends.operate_dashboard")
    if not operates and not user.has_perm("bothends.view_dashboard"):
        raise PermissionDenied("The dashboard needs the permission bothends.view_dashboard or bothends.operate_dashboard.")
    headers = {name.lower(): str(value) for name, value in request.headers.items()} | {"host": request.get_host()}
    answer = _hosted.answer(
        User(str(user.get_username() or user.pk)[:200], "operator" if operates else "viewer"),
        get_token(request),
        method=str(request.method),
        scheme=str(request.scheme),
        root=root,
        path=page,
        query=query_of(request),
        headers=headers.items(),
        body=request.read(REQUEST_MAX + 1),
    )
    return response_of(answer)


def _to_login(request: HttpRequest, root: str, page: str) -> HttpResponse:
    from django.contrib.auth.views import redirect_to_login  # cannot be imported unless that app is installed

    if request.method != "GET":  # after the login, the browser cannot return to the URL of a POST
        return redirect_to_login(escape_uri_path(f"{root}/"))
    query = iri_to_uri(request.META.get("QUERY_STRING", ""))
    return redirect_to_login(escape_uri_path(root + page) + (f"?{query}" if query else ""))


# As `non_atomic_requests` for every alias: on SQLite, the request's transaction would lock out the dashboard's own connection.
_dashboard._non_atomic_requests = connections  # type: ignore[attr-defined]

app_name = "bothends"
urlpatterns = [path("", _dashboard, name="dashboard"), path("<path:bothends_page>", _dashboard)]
