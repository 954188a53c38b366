// The script of the manual's pages: the theme, and the search box.
import "../ui/tokens.css";
import "./manual.css";
import { applyTheme, systemIsDark } from "../ui/stored-theme";
import { type Hit, loadSearch, type Search } from "./search";

function element<Tag extends keyof HTMLElementTagNameMap>(tag: Tag, ...children: (Node | string)[]) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

function itemOf({ passage, excerpt }: Hit): HTMLElement {
  const title = passage.heading === passage.page ? passage.page : `${passage.page} › ${passage.heading}`;
  const parts = excerpt.map((part, index) => (index % 2 ? element("mark", part) : part));
  const link = element("a", element("strong", title), ...parts);
  link.href = passage.id;
  return element("li", link);
}

function connectSearch(input: HTMLInputElement, status: Element, list: Element) {
  let loading: Promise<Search> | undefined;

  async function update() {
    if (!loading) status.textContent = "Loading…";
    loading ??= loadSearch(input.dataset.passages ?? "");
    try {
      const search = await loading;
      const hits = search(input.value.trim());
      list.replaceChildren(...hits.map(itemOf));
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
  // A result on the open page loads no new document.
  list.addEventListener("click", () => {
    input.value = "";
  });
  addEventListener("keydown", (event) => {
    const stops = [input, ...list.querySelectorAll("a")];
    const position = stops.findIndex((stop) => stop.matches(":focus"));
    if (position < 0 && event.key === "/") input.focus();
    else if (position >= 0 && event.key === "ArrowDown") stops[position + 1]?.focus();
    else if (position > 0 && event.key === "ArrowUp") stops[position - 1]?.focus();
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
