// Decides when htmx may renew a live page, and says so when the numbers are old. Every act works without this file.
"use strict";
const toggle = document.getElementById("pause");
const live = document.getElementById("live");
let paused = sessionStorage.getItem("bothends-paused") === "yes";
let ended = false;
let pressed = false;

// New content would take away an open form, the keyboard's focus, selected text, or a button that is being pressed.
function inUse() {
  const selection = getSelection();
  return Boolean(live.querySelector("details[open], :focus-visible"))
    || (!selection.isCollapsed && live.contains(selection.anchorNode));
}

function show() {
  const state = live.classList.contains("stale") ? "Not live" : paused ? "Paused" : inUse() ? "Paused while in use" : "Live";
  toggle.textContent = paused ? "Resume updates" : "Pause updates";
  document.getElementById("liveness").textContent = document.body.dataset.live = state;
}

function warn(which) {
  for (const id of ["ended", "away", "unavailable"]) document.getElementById(id).hidden = id !== which;
  live.classList.toggle("stale", which !== null);
  show();
}

// Shows the links to pages that have come into use. No link is hidden before the next page load, since it may have the focus.
function extendMenu(answer) {
  const used = [...answer.querySelectorAll("nav a:not([hidden])")].map((link) => link.getAttribute("href"));
  for (const link of document.querySelectorAll("nav a[hidden]")) link.hidden = !used.includes(link.getAttribute("href"));
}

toggle.hidden = false;
toggle.addEventListener("click", () => {
  paused = !paused;
  sessionStorage.setItem("bothends-paused", paused ? "yes" : "no");
  show();
});
for (const name of ["pointerdown", "pointermove", "pointerup", "pointercancel"]) {
  addEventListener(name, (event) => { pressed = event.buttons === 1; });
}
live.addEventListener("htmx:beforeRequest", (event) => {
  if (paused || ended || document.hidden || inUse()) event.preventDefault();
  show();
});
live.addEventListener("htmx:beforeOnLoad", (event) => {
  const { status, responseText } = event.detail.xhr;
  // The host application may answer with its own login page. The answer is parsed, since a minifier may have rewritten it.
  const answer = new DOMParser().parseFromString(responseText, "text/html");
  ended = status === 401 || status === 403 || (status === 200 && answer.getElementById("live") === null);
  // The dashboard's own error page says what is unavailable, such as the database. A proxy's page does not.
  const reason = status === 503 ? answer.getElementById("reason")?.textContent : null;
  if (reason) document.querySelector("#unavailable b").textContent = reason;
  warn(ended ? "ended" : status === 200 ? null : reason ? "unavailable" : "away");
  if (status !== 200 || ended || paused || pressed || inUse()) event.preventDefault();
  else extendMenu(answer);
});
for (const name of ["htmx:sendError", "htmx:timeout"]) live.addEventListener(name, () => warn("away"));
show();
