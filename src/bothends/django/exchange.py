"""Translates between Django's requests and responses, and the bytes that the dashboard and the inbox use."""

from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponse

from bothends.endpoints.calls import ReplayableResponse


def query_of(request: HttpRequest) -> bytes:
    """Returns the query string as the client has sent it, under WSGI and ASGI alike."""
    query: str = request.META.get("QUERY_STRING", "")
    return query.encode("utf-8" if isinstance(request, ASGIRequest) else "latin-1")


class _DjangoRedirectResponse(HttpResponse):
    @property
    def url(self) -> str:
        """The target of a redirect, where Django's test client and ``assertRedirects`` look for it."""
        return self["location"]


def response_of(answer: ReplayableResponse) -> HttpResponse:
    response_class = _DjangoRedirectResponse if any(name.lower() == b"location" for name, _ in answer.headers) else HttpResponse
    response = response_class(answer.body, status=answer.status)
    del response["content-type"]
    for name, value in ((name.decode("latin-1"), value.decode("latin-1")) for name, value in answer.headers):
        if name.lower() == "set-cookie":
            response.cookies.load(value)
        else:
            response[name] = f"{response[name]}, {value}" if name in response else value
    return response
