"""Reads the story of an event or a key, for the dashboard's search and for the page of a dead letter."""

from typing import Any

from bothends.admin import trace
from bothends.admin.story import FOLLOWED_MAX, StorySearch
from bothends.admin.story_lines import with_unfinished
from bothends.admin.trace import Entry, LogSearch
from bothends.core.display import parse
from bothends.web import inputs
from bothends.web.backend import DashboardRequestContext
from bothends.web.bodies import body_of, cut_headers

_LOG = LogSearch(newest=2_000)


def message(visit: DashboardRequestContext, asked: inputs.Search) -> dict[str, Any]:
    """The story of the event or Celery task with this id, or else of the events with this key, and of all that they caused.

    `story` has one tree for each event that no other event in it has caused. `searched` lists the databases that were searched.
    """
    text = asked.q.strip()
    search = StorySearch(visit.console, for_page=True, away=visit.away())
    events = [] if search.has_rows(text) else search.find_key(parse(text), _LOG)
    search.follow([event.id for event in events] or [text], _LOG)
    story = _trees(search)
    life = story[0]["trace"] if story and not events else []
    sources = {service.source for service in visit.console.app.services}
    contents = (_stored(visit, row, text) for row in life if "consumer" in row or row.get("source") in sources)
    stored = next((content for content in contents if content is not None), None)
    return {
        "life": life,
        "story": story,
        "body": stored and body_of(stored["body"]),
        "headers": cut_headers(stored["headers"]) if stored else [],
        "events": [event._asdict() for event in events[-FOLLOWED_MAX:]],
        "searched": search.searched,
        "notes": search.notes,
    }


def of_dead_letter(visit: DashboardRequestContext, event_id: str) -> dict[str, Any]:
    """Returns the fields of a dead letter's page that tell its event's story. Makes only the quick lookups by id."""
    search = StorySearch(visit.console, for_page=True, away=visit.away())
    search.follow([event_id] if event_id else [], None)
    story = _trees(search)
    return {"life": story[0]["trace"] if story else [], "story": story, "notes": search.notes}


def _trees(search: StorySearch) -> list[Entry]:
    return [tree | {"trace": with_unfinished(tree["trace"])} for tree in map(search.tree, search.roots()) if tree["trace"]]


def _stored(visit: DashboardRequestContext, row: Entry, event_id: str) -> dict[str, Any] | None:
    database = visit.database(row["service"])
    return database.ask(trace.content(database.store.admin, event_id, row))
