// The script of the manual's pages: the theme, and the search box.
import "../ui/tokens.css";
import "./manual.css";
import { applyTheme, systemIsDark } from "../ui/stored-theme";
import { type Hit, loadSearch, type Search } from "./search";

function element<Tag extends keyof HTMLElementTagNameMap>(tag: Tag, ...children: (Node | string)[]) {
  const newElement = document.createElement(tag);
  newElement.append(...children);
  return newElement;
}

/** Renders a search result. A passage is a section of a manual page, and its `id` is the section's URL. */
function renderHit({ passage, excerpt }: Hit): HTMLElement {
  const title = passage.heading === passage.page ? passage.page : `${passage.page} › ${passage.heading}`;
  // The excerpt is split at the matches: the parts with an odd index are the matched words.
  const parts = excerpt.map((part, index) => (index % 2 ? element("mark", part) : part));
  const link = element("a", element("strong", title), ...parts);
  link.href = passage.id;
  return element("li", link);
}

function connectSearch(input: HTMLInputElement, status: Element, list: Element) {
  let searchPromise: Promise<Search> | undefined;

  async function update() {
    if (!searchPromise) status.textContent = "Loading…";
    // The attribute `data-passages` holds the URL of the file with all passages of the manual.
    searchPromise ??= loadSearch(input.dataset.passages ?? "");
    try {
      const search = await searchPromise;
      const hits = search(input.value.trim());
      list.replaceChildren(...hits.map(renderHit));
      status.textContent = hits.length > 0 ? "" : "No section has all of these words.";
    } catch (error) {
      status.textContent = `The search could not be loaded. Reload the page. (${error})`;
    }
  }

  input.addEventListener("focus", update, { once: true });
  input.addEventListener("input", update);
  input.addEventListener("keydown", async (event) => {
    if (event.key !== "Enter") return;
    await update();
    list.querySelector("a")?.click();
  });
  // A link to a section of the open page loads no new document, so the search box must be cleared here.
  list.addEventListener("click", () => {
    input.value = "";
  });
  addEventListener("keydown", (event) => {
    const focusTargets = [input, ...list.querySelectorAll("a")];
    const position = focusTargets.findIndex((target) => target.matches(":focus"));
    if (position < 0 && event.key === "/") input.focus();
    else if (position >= 0 && event.key === "ArrowDown") focusTargets[position + 1]?.focus();
    else if (position > 0 && event.key === "ArrowUp") focusTargets[position - 1]?.focus();
    else if (position > 0 && event.key === "Escape") input.focus();
    else return;
    event.preventDefault();
  });
}

applyTheme();
systemIsDark.addEventListener("change", applyTheme);
addEventListener("DOMContentLoaded", () => {
  const input = document.querySelector("input");
  const status = document.querySelector(".results p");
  const list = document.querySelector(".results ol");
  if (input && status && list) connectSearch(input, status, list);
  addEventListener("hashchange", () => document.querySelector<HTMLElement>(":popover-open")?.hidePopover());
});
