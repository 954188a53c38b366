// The types with which an area, a directory of related pages, registers its routes, navigation entries and command
// palette entries.
import type { LucideIcon } from "lucide-react";
import type { ComponentType } from "react";
import { eraseTargetType, type OfferedAction, type Target } from "../actions";
import type { Need, Permissions } from "../api";

/** The conditions under which a page or a navigation entry is shown. */
export interface Requirements {
  /** A permission that is required on the server or in any project. With a list, any one of them suffices. */
  need?: Need | Need[];
  /** An API extension that the server must list in its `api_extensions`. */
  extension?: string;
}

export function meetsRequirements(
  { need, extension }: Requirements,
  { canAnywhere, hasExtension }: Permissions,
): boolean {
  return (!need || [need].flat().some(canAnywhere)) && (!extension || hasExtension(extension));
}

export interface PageRoute extends Requirements {
  /** The URL pattern, such as `/networks/$name`, in which `$` marks a parameter. */
  path: string;
  /** Imports the module whose default export is the page. */
  load: () => Promise<{ default: ComponentType }>;
  /** The page of `node/docs` that the help button opens, such as `instances.md#images`. */
  manual: string;
  /** More specific manual pages, by the open tab or by the `$kind` in the path. */
  manualByTab?: Record<string, string>;
  /** Omits the top bar and the side bar, as for a terminal in its own window. */
  bare?: boolean;
}

/** The headings of the side bar, in order. The first section has no heading. */
export const SECTIONS = ["", "Compute", "Resources", "Cluster", "Administration"] as const;

export interface NavEntry extends Requirements {
  label: string;
  to: string;
  icon: LucideIcon;
  /** With `account`, the entry is in the account menu instead of the side bar. */
  section: (typeof SECTIONS)[number] | "account";
}

/** An object that the command palette can find. An entry without a page (`to`) only contributes its actions. */
export interface PaletteEntry {
  /** The kind of object, such as "Network". */
  kind: string;
  icon: LucideIcon;
  label: string;
  to?: string;
  /** Additional text that is shown and searched, such as the project or addresses. */
  detail?: string;
  /** The actions that the palette offers, and the object (`target`) on which they act. */
  offers?: { target: Target; actions: readonly OfferedAction<Target>[] };
}

/**
 * Builds the `offers` field of a palette entry. It checks that the actions accept this type of object, and then casts
 * them to the general type.
 */
export function paletteActions<T extends Target>(target: T, actions: readonly OfferedAction<NoInfer<T>>[]) {
  return { target, actions: actions.map((action) => eraseTargetType<T>(action)) };
}

/** What an area adds to the console. It is part of the initial bundle, so it must import its pages lazily. */
export interface Area {
  routes: PageRoute[];
  nav?: NavEntry[];
  /** Imports a module whose default export is a React hook. The hook returns the entries while the palette is open. */
  palette?: () => Promise<{ default: () => PaletteEntry[] }>;
}
