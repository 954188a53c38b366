import type { components } from "./openapi";

/** A type of the OpenAPI document, such as `Schema<"Network">`. */
export type Schema<Name extends keyof components["schemas"]> = components["schemas"][Name];

export type Operation = Schema<"Operation">;
export type ErrorCause = Schema<"ErrorCause">;

/** What a route requires of its caller: `x-need` in the OpenAPI document. */
export type Need =
  "view" | "power" | "console" | "guest" | "protect" | "recover" | "edit" | "tenancy" | "inspect" | "cluster";
