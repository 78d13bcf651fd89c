"""Masks credentials in free text, such as the text of an error that quotes a URL or a request's parameters."""

import re
from urllib.parse import unquote

from bothends.core.harmless_options import is_harmless

MASK = "***"

_ALWAYS = r"pass(?:word|wd|phrase)|secret|token|(?:api|access|secret|private|account)[_.-]?key|authorization|credentials?"
"""How the names of credentials end."""
_IN_A_QUERY = rf"[\w.-]{{0,64}}?(?:{_ALWAYS}|key|signature|auth|pwd|jwt)|sig|code|appid|pass"
"""The names of credentials in a URL's query. Most of them are too ordinary to be masked elsewhere."""
_QUOTED = r"""b?(?:'(?:[^'\\\n]|\\.)*+'?|"(?:[^"\\\n]|\\.)*+"?)"""
_UNQUOTED = r"""[^\s&'"]*[^\s&'",;:.)\]}>\\]"""
"""A value that is not in quotes, without the punctuation that follows it in a sentence."""

_PASSWORD = re.compile(r"""(://[^\s/?#:'"]*+:)(?!\d*+[/?#'])[^\s"]{1,4096}@""")
_TOKEN_AS_USER = re.compile(r"""(https?://)[^\s/?#:@'"]++(?=:?@)""")
_SERVER_QUERY = re.compile(r"""(://(?<!http://)(?<!https://)[^\s?'"]{0,1024}+)(\?(?:[^\s'"]|'(?=[\w%:,}]))*+)""")
"""Finds the query of a URL that is not of the web, such as that of a database or a broker."""
_OPTION = re.compile(r"([?&]([\w.-]++)=)((?:[^&]*[^&',;:.)\]}>])?)")
_PARAMETER = re.compile(
    rf"""(?=[?&%abcpst])  # the first characters of what follows, which makes the search quicker
    (?P<name>
        (?:[?&]|&amp;|%3f|%26)(?:{_IN_A_QUERY})(?:\[\]|%5b%5d)?(?:=|%3d)
        | authorization(?:=|:\ )(?:Basic|Bearer|Token)\ (?=\S)
        | (?:{_ALWAYS})(?:=(?!=)|\)=\(|(?:['"]:\ ?|\ =\ )(?=b?['"]))  # also PostgreSQL's ``Key (token)=(value)``
        | (?:{_ALWAYS})\\":\ ?\\"(?=[^\\])  # JSON inside a JSON string
        | api-key:\ (?=\S)
        | (?:authorization|api-key)['"],\ (?=b?['"])  # a header as a pair
        | \b(?-i:Bearer)\ (?=[\w.~+/-]{{12}})
    )(?:{_QUOTED}|{_UNQUOTED})""",
    re.IGNORECASE | re.VERBOSE,
)


def mask_credentials(text: str) -> str:
    """Returns ``text`` with ``***`` in place of the credentials in URLs and HTTP headers, and of the values of parameters with
    names such as ``token`` and ``api_key``. Of a database's or broker's URL, only the harmless options stay."""
    text = _TOKEN_AS_USER.sub(rf"\1{MASK}", _PASSWORD.sub(rf"\1{MASK}@", text))
    text = _SERVER_QUERY.sub(lambda url: url[1] + _OPTION.sub(_mask_option, url[2]), text)
    return _PARAMETER.sub(rf"\g<name>{MASK}", text)


def _mask_option(option: re.Match[str]) -> str:
    return option[0] if is_harmless(option[2], unquote(option[3])) else option[1] + MASK
