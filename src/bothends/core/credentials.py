"""Masks credentials in free text, such as the text of an error that quotes a URL or a request's parameters."""

import re

MASK = "***"

_ALWAYS = r"pass(?:word|wd|phrase)|secret|token|(?:api|access|secret|private|account)[_.-]?key|authorization|credentials?"
"""How the names of credentials end."""
_IN_A_QUERY = rf"[\w.-]{{0,64}}?(?:{_ALWAYS}|key|signature|auth|pwd|jwt|pem|sasl\.[a-z.]{{1,32}}config)|sig|code|appid|pass"
"""The names of credentials in a URL's query. Most of them are too ordinary to be masked elsewhere."""
_QUOTED = r"""b?(?:'(?:[^'\\\n]|\\.)*+'?|"(?:[^"\\\n]|\\.)*+"?)"""
_UNQUOTED = r"""[^\s&'"]*[^\s&'",;:.)\]}>]"""
"""A value that is not in quotes, without the punctuation that follows it in a sentence."""

_PASSWORD = re.compile(r"""(://[^\s/?#:'"]*+:)(?!\d*+[/?#])[^\s"]{1,4096}@""")
_PARAMETER = re.compile(
    rf"""(?P<name>
        (?:[?&]|%3f|%26)(?:{_IN_A_QUERY})(?:=|%3d)
        | (?:{_ALWAYS})=(?!=)
        | (?:{_ALWAYS})['"]:\ ?(?=b?['"])
        | \b(?-i:Bearer)\ (?=[\w.~+/-]{{12}})
    )(?:{_QUOTED}|{_UNQUOTED})""",
    re.IGNORECASE | re.VERBOSE,
)


def mask_credentials(text: str) -> str:
    """Returns ``text`` with ``***`` in place of the passwords in URLs, of bearer tokens, and of the values of parameters with
    names such as ``token`` and ``api_key``."""
    return _PARAMETER.sub(rf"\g<name>{MASK}", _PASSWORD.sub(rf"\1{MASK}@", text))
