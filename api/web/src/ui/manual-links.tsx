import type { ReactNode } from "react";
import { BASE_PATH } from "./location";

/** The directory that the server's messages give for the manual. It must match `basalt_types::manual`. */
export const MANUAL_DIRECTORY = "/usr/share/doc/basalt/node/docs";

const MANUAL_PATH_PATTERN = new RegExp(`${MANUAL_DIRECTORY}/([a-z-]+\\.md)`);

/** Returns the URL of a page of `node/docs`, such as `instances.md#images`. */
export function manualHref(page = ""): string {
  return `${BASE_PATH}/manual/${page.replace(".md", ".html")}`;
}

/** Turns the paths of manual pages in a message into links. */
export function withManualLinks(message: ReactNode): ReactNode {
  if (typeof message !== "string") return message;
  // `split` puts the text of the pattern's capture group, the page's file name, at the odd indices.
  return message.split(MANUAL_PATH_PATTERN).map((part, index) =>
    index % 2 ? (
      <a key={index} href={manualHref(part)} target="_blank" rel="noreferrer">
        {part} in the manual
      </a>
    ) : (
      part
    ),
  );
}
