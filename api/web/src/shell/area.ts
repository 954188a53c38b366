import type { LucideIcon } from "lucide-react";
import type { ComponentType } from "react";
import { erase, type Offer, type Target } from "../actions";
import type { Access, Need } from "../api";

/** Who is shown a page or an entry. */
export interface Gate {
  /** Required on the server or in any project; of several, any one. */
  need?: Need | Need[];
  extension?: string;
}

export function passes({ need, extension }: Gate, { canAnywhere, has }: Access): boolean {
  return (!need || [need].flat().some(canAnywhere)) && (!extension || has(extension));
}

export interface PageRoute extends Gate {
  /** Such as `/networks/$name`. */
  path: string;
  /** The module's default export is the page. */
  load: () => Promise<{ default: ComponentType }>;
  /** The page of `node/docs` that the help button opens, such as `instances.md#images`. */
  manual: string;
  /** Pages that fit better, by the open tab or by the `$kind` in the path. */
  manualByTab?: Record<string, string>;
  /** Without the bars, as for a console in its own window. */
  bare?: boolean;
}

export const SECTIONS = ["", "Compute", "Resources", "Cluster", "Administration"] as const;

export interface NavEntry extends Gate {
  label: string;
  to: string;
  icon: LucideIcon;
  /** `account` puts it into the account menu instead of the side bar. */
  section: (typeof SECTIONS)[number] | "account";
}

/** An object that the palette finds, or only actions if it has no page. */
export interface PaletteEntry {
  /** "Network" */
  kind: string;
  icon: LucideIcon;
  label: string;
  to?: string;
  /** Shown and searched: the project, addresses. */
  detail?: string;
  offers?: { target: Target; actions: readonly Offer<Target>[] };
}

/** The `offers` of a palette entry. */
export function offers<T extends Target>(target: T, actions: readonly Offer<NoInfer<T>>[]) {
  return { target, actions: actions.map((action) => erase<T>(action)) };
}

/** What a directory of pages adds to the console. It is part of the first load, so it imports its pages lazily. */
export interface Area {
  routes: PageRoute[];
  nav?: NavEntry[];
  /** The module's default export is a hook, which runs while the palette is open. */
  palette?: () => Promise<{ default: () => PaletteEntry[] }>;
}
