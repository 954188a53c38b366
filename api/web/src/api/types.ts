import type { components } from "./openapi";

/** A type of the OpenAPI document, such as `Schema<"Network">`. */
export type Schema<Name extends keyof components["schemas"]> = components["schemas"][Name];

export type Operation = Schema<"Operation">;
export type ErrorCause = Schema<"ErrorCause">;

/**
 * The right that a route requires of its caller: `x-need` in the OpenAPI document.
 *
 * - `view`: read objects, without secrets
 * - `power`: start and stop instances
 * - `console`: use the consoles of instances
 * - `guest`: run programs in guests, and access their files, logs and exports
 * - `protect`: create and restore snapshots and backups
 * - `recover`: rebuild instances
 * - `edit`: make all other changes in a project
 * - `tenancy`: manage restricted projects, and their groups and identities
 * - `inspect`: read objects that belong to no project
 * - `cluster`: change objects that belong to no project
 */
export type Need =
  "view" | "power" | "console" | "guest" | "protect" | "recover" | "edit" | "tenancy" | "inspect" | "cluster";
