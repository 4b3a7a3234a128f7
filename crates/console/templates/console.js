"use strict";
// Keeps the page up to date, and adds keys. All links and forms work without this script.
const live = document.getElementById("live");
const find = (selector) => document.querySelector(selector);

// Changes `old` so that it equals `fresh`. Elements that stay keep their focus, their selection and typed text.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName || old.id !== fresh.id) return old.replaceWith(fresh);
  if (old.name === "form" && fresh.name === "form") return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  let next = old.firstChild;
  for (const node of [...fresh.childNodes]) {
    const known = node.id ? document.getElementById(node.id) : next?.id ? null : next;
    if (known?.parentNode !== old) {
      node.classList?.add("new");
      old.insertBefore(node, next);
    } else {
      if (known === next) next = next.nextSibling;
      else old.insertBefore(known, next);
      patch(known, node);
    }
  }
  while (next) {
    const rest = next;
    next = next.nextSibling;
    rest.remove();
  }
}

let isLoading = false;
let isOutdated = false;

// Shows the newest version of the page at the current address. There is one request at a time.
async function update() {
  isOutdated = true;
  if (isLoading || document.hidden) return;
  isLoading = true;
  try {
    while (isOutdated) {
      isOutdated = false;
      const answer = await fetch(location.href, { redirect: "manual" });
      // The login has ended. The redirect may lead to another site.
      if (answer.type === "opaqueredirect") return location.reload();
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const focused = document.activeElement;
      document.title = page.title;
      patch(find("main"), page.querySelector("main"));
      // Moved elements lose the focus.
      if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
    }
  } catch {
    isOutdated = true;
  } finally {
    isLoading = false;
  }
}

function follow() {
  const events = new EventSource("/events");
  const show = (text, tone) => {
    live.textContent = text;
    live.className = tone;
  };
  events.onopen = () => show("Live", "good");
  events.onmessage = update;
  events.onerror = () => {
    show("No contact with this replica", "bad");
    // The browser tries again by itself, but not after an answer such as 503.
    if (events.readyState === EventSource.CLOSED) {
      setTimeout(follow, 2000);
      update();
    }
  };
}

if (find("main[data-live]")) {
  follow();
  document.addEventListener("visibilitychange", () => isOutdated && update());
}

// The way back from a credential leads to the same search, and to the credential in it.
const search = find("#search");
if (search) addEventListener("pagehide", () => sessionStorage.setItem(location.pathname, location.search));
document.addEventListener("click", ({ target }) => {
  if (target.id === "back" && !target.search) target.search = sessionStorage.getItem(target.pathname) ?? "";
});
[...document.querySelectorAll(".name a")].find((link) => link.href === document.referrer.split("&done=")[0])?.focus();

const copy = find("#copy");
if (copy && navigator.clipboard) {
  copy.hidden = false;
  copy.onclick = () => navigator.clipboard.writeText(find("#secret").textContent).then(() => (copy.textContent = "Copied"));
}

let pause;
search?.form.addEventListener("input", () => {
  clearTimeout(pause);
  pause = setTimeout(() => {
    history.replaceState(null, "", "?" + new URLSearchParams(new FormData(search.form)));
    update();
  }, 100);
});

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || find("#form, #secret")) return;
  if (event.target.matches("select, input:not(#search)")) return;
  const isTyping = event.target.matches("input");
  const links = [...document.querySelectorAll(".name a")];
  const current = links.indexOf(document.activeElement);
  const move = { j: 1, ArrowDown: 1, k: -1, ArrowUp: -1 }[event.key];
  if (event.key === "Escape") isTyping ? event.target.blur() : find("#back")?.click();
  else if (event.key === "/" && !isTyping) search?.select();
  else if (move && (event.key.length === 1 ? !isTyping : isTyping || current >= 0)) links[current + move]?.focus();
  else return;
  event.preventDefault();
});
