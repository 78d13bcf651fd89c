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
  const state = live.classList.contains("stale") ? "Not live" : paused ? "Paused" : inUse() ? "Waits for you" : "Live";
  toggle.textContent = paused ? "Resume updates" : "Pause updates";
  document.getElementById("liveness").textContent = document.body.dataset.live = state;
}

function warn(which) {
  for (const id of ["ended", "away"]) document.getElementById(id).hidden = id !== which;
  live.classList.toggle("stale", which !== null);
  show();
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
  const isOurs = () => new DOMParser().parseFromString(responseText, "text/html").getElementById("live") !== null;
  ended = status === 401 || status === 403 || (status === 200 && !isOurs());
  warn(ended ? "ended" : status === 200 ? null : "away");
  if (status !== 200 || ended || paused || pressed || inUse()) event.preventDefault();
});
for (const name of ["htmx:sendError", "htmx:timeout"]) live.addEventListener(name, () => warn("away"));
show();
