// Follows redirects, and searches all pages. The search data is loaded from this node on first use.

const MOST = 20;
const AROUND = 70; // Characters of text before the first word found.

const form = document.getElementById("search");
const input = form.querySelector("input");
const results = document.getElementById("results");
const below = form.dataset.pages;
let sections;

// The keys are this page's former anchors. The key "" exists if the whole page was merged into another one.
function redirect() {
  const moved = new Map(Object.entries(JSON.parse(document.body.dataset.redirects)));
  const anchor = location.hash.slice(1);
  if (moved.has(anchor)) location.replace(below + moved.get(anchor));
  else if (moved.has("")) location.replace(`${below}${moved.get("").split("#")[0]}#${anchor}`);
}

function load() {
  sections ??= fetch(`${below}search.json`).then((answer) => {
    if (!answer.ok) throw new Error(`the node answered ${answer.status}`);
    return answer.json();
  });
  return sections;
}

// Whether the text has the phrase or its plural. Spaces and hyphens do not count, so "healthcheck" finds "Health checks".
function hasPhrase(text, words) {
  const letters = [...words.join("").replaceAll("-", "")].map((letter) => letter.replace(/\W/, "\\$&"));
  return letters.length > 0 && new RegExp(`\\b${letters.join("[\\s-]*")}s?\\b`, "i").test(text);
}

// First the pages whose row in the index has the phrase. Then sections with all words, preferring those in a title.
function found(all, words) {
  const byTitle = [];
  const bySummary = [];
  const ranked = [];
  for (const [topic, page, title, anchor, text, summary] of all) {
    if (summary && hasPhrase(`${page}, ${summary}`, words)) {
      (hasPhrase(page, words) ? byTitle : bySummary).push({ topic, page, title, anchor, text: summary });
      continue;
    }
    const [inPage, inTitle, inText] = [page, title, text].map((each) => each.toLowerCase());
    let rank = anchor ? 0 : 1;
    for (const word of words) {
      const points = (inTitle.includes(word) && 8) + (inPage.includes(word) && 4) + (inText.includes(word) && 1);
      if (!points) { rank = -1; break; }
      rank += points;
    }
    if (rank >= 0) ranked.push({ rank, topic, page, title, anchor, text });
  }
  return [...byTitle, ...bySummary, ...ranked.sort((one, other) => other.rank - one.rank)];
}

function element(name, ...children) {
  const made = document.createElement(name);
  made.append(...children);
  return made;
}

function marked(text, words) {
  const parts = element("span");
  const lower = text.toLowerCase();
  let at = 0;
  while (at < text.length) {
    const next = words.map((word) => [lower.indexOf(word, at), word.length]).filter(([place]) => place >= 0);
    if (!next.length) break;
    const [place, length] = next.sort((one, other) => one[0] - other[0] || other[1] - one[1])[0];
    parts.append(text.slice(at, place), element("mark", text.slice(place, place + length)));
    at = place + length;
  }
  parts.append(text.slice(at));
  return parts;
}

function snippet(text, words) {
  const lower = text.toLowerCase();
  const places = words.map((word) => lower.indexOf(word)).filter((place) => place >= 0);
  const start = Math.max(0, Math.min(...places, text.length) - AROUND);
  const from = start && places.length ? text.indexOf(" ", start) + 1 : 0;
  return `${from ? "… " : ""}${text.slice(from, from + 3 * AROUND)}`;
}

function shown({ topic, page, title, anchor, text }, words) {
  const link = element("a", marked(anchor ? `${page}: ${title}` : page, words));
  link.href = `${below}${topic}${anchor ? `#${anchor}` : ""}`;
  return element("li", link, element("p", marked(snippet(text, words), words)));
}

async function search() {
  const words = input.value.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) {
    results.hidden = true;
    return;
  }
  let list;
  try {
    const matches = found(await load(), words);
    const items = matches.slice(0, MOST).map((each) => shown(each, words));
    list = items.length ? element("ol", ...items) : element("p", "No page has all these words.");
  } catch (error) {
    sections = undefined;
    list = element("p", `The search failed: ${error.message}`);
  }
  if (words.join() !== input.value.toLowerCase().split(/\s+/).filter(Boolean).join()) return;
  results.replaceChildren(list);
  results.hidden = false;
}

redirect();
window.addEventListener("hashchange", redirect);
form.hidden = false;
input.addEventListener("focus", () => load().catch(() => { sections = undefined; }));
input.addEventListener("input", search);
form.addEventListener("submit", (event) => {
  event.preventDefault();
  results.querySelector("a")?.click();
});
results.addEventListener("click", (event) => {
  if (event.target.closest("a")) results.hidden = true; // The link may lead to this page.
});
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") {
    input.value = "";
    results.hidden = true;
  } else if (event.key === "/" && !event.target.closest("input, textarea")) {
    event.preventDefault();
    input.focus();
  }
});
