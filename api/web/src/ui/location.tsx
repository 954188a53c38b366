// Navigation, and state that is stored in the URL. A console path is a URL path without the `/ui` prefix.
import { createBrowserHistory, useParams, useSearch } from "@tanstack/react-router";
import type { ComponentProps, MouseEvent } from "react";
// `escapeInvisibleInNode` shows the control and bidirectional characters in the text of a React node as escapes.
import { escapeInvisibleInNode } from "./Text";

export const BASE_PATH = "/ui";
export const history = createBrowserHistory();

/**
 * Search parameters that every link keeps, unless it sets them itself. `project` is the selected project, and `all` is
 * set while all projects are shown.
 */
const PRESERVED_PARAMS = ["project", "all"];

type Search = Record<string, string | undefined>;

/** Returns the URL of a console path such as `/networks?tab=acls`. */
export function resolveHref(
  to: string,
  currentSearch: Search = Object.fromEntries(new URLSearchParams(history.location.search)),
) {
  const url = new URL(BASE_PATH + to, window.location.origin);
  for (const name of PRESERVED_PARAMS) {
    if (!url.searchParams.has(name)) url.searchParams.set(name, currentSearch[name] ?? "");
    if (!url.searchParams.get(name)) url.searchParams.delete(name);
  }
  return url.pathname + url.search;
}

export function navigate(to: string, { replace = false } = {}) {
  history[replace ? "replace" : "push"](resolveHref(to));
}

/** The path of the current page, without the base. */
export function currentPath(): string {
  return history.location.pathname.slice(BASE_PATH.length) || "/";
}

/** Changes search parameters without adding a history entry. An empty value removes the parameter. */
export function setSearch(changes: Search) {
  const search = new URLSearchParams(history.location.search);
  for (const [name, value] of Object.entries(changes)) {
    if (value) search.set(name, value);
    else search.delete(name);
  }
  history.replace(`${history.location.pathname}?${search}`.replace(/\?$/, ""));
}

/** Like `useState`, but the value is stored in a search parameter of the URL. */
export function useSearchParam(name: string, fallback = ""): [string, (value: string) => void] {
  const value: string | undefined = useSearch({ strict: false, select: (search: Search) => search[name] });
  return [value ?? fallback, (newValue) => setSearch({ [name]: newValue === fallback ? "" : newValue })];
}

/** Returns a path parameter: for the name `pool`, the URL segment that matches `$pool` in the route's path. */
export function useParam(name: string): string {
  return useParams({ strict: false, select: (params: Search) => params[name] ?? "" });
}

/** A link to a page of the console. */
export function Link({ to, children, onClick, ...rest }: { to: string } & ComponentProps<"a">) {
  const [project] = useSearchParam("project");
  const [all] = useSearchParam("all");
  const handleClick = (event: MouseEvent<HTMLAnchorElement>) => {
    onClick?.(event);
    if (rest.target || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    navigate(to);
  };
  return (
    <a {...rest} href={resolveHref(to, { project, all })} onClick={handleClick}>
      {escapeInvisibleInNode(children)}
    </a>
  );
}
