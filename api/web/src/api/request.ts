// API requests as plain data, type-checked against the OpenAPI document. This file loads without a DOM.
import { createQuerySerializer, defaultPathSerializer } from "openapi-fetch";
import type { paths } from "./openapi";

export type Method = "get" | "post" | "put" | "patch" | "delete";

export interface ApiRequest<Result = unknown> {
  method: Method;
  /** Path and query. */
  url: string;
  /** A `Blob` is uploaded as it is; anything else is sent as JSON. */
  body?: unknown;
  headers?: Record<string, string>;
  /**
   * Makes the request a read-modify-write. The object is read first, and this function returns the body for that
   * version or throws a `Conflict`. The request then carries that version's ETag. The field `body` is not sent in this
   * case: it only records what would be sent without concurrent changes.
   */
  revise?: (current: Editable) => unknown;
  /** Never set. It only carries the type of the response's `metadata`. */
  result?: Result;
}

/** The fields of an instance or a profile that `revise` works on, as the server returns them. */
export interface Editable {
  config: Record<string, string>;
  devices: Record<string, Record<string, string>>;
  expanded_config?: Record<string, string>;
  expanded_devices?: Record<string, Record<string, string>>;
}

/** Another client has changed the same part of the object as the user. */
export class Conflict extends Error {
  constructor(description: string) {
    super(`Nothing was saved: ${description}. Close this dialog, and look at the present state before you try again.`);
  }
}

/** The API paths that support a method. */
export type Path<M extends Method> = {
  [P in keyof paths]: paths[P][M] extends { responses: unknown } ? P : never;
}[keyof paths];

/** The parameters that a route takes in the place `Name`, "path" or "query"; `unknown` if it takes none there. */
type ParametersIn<Route, Name extends string> = Route extends { parameters: { [_ in Name]?: infer Fields } }
  ? [NonNullable<Fields>] extends [never]
    ? unknown
    : NonNullable<Fields>
  : unknown;
type AllowUndefined<Fields> = { [Name in keyof Fields]: Fields[Name] | undefined };

/** The parameters of the path and of the query, in one object. */
export type Params<M extends Method, P extends keyof paths> = ParametersIn<paths[P][M], "path"> &
  AllowUndefined<ParametersIn<paths[P][M], "query">>;

type Content<Message> = Message extends { content: infer MediaTypes } ? MediaTypes : never;
type Json<MediaTypes> = MediaTypes extends { "application/json": infer Value } ? Value : never;
type Upload<MediaTypes> = MediaTypes extends { "application/octet-stream": unknown } ? Blob : never;
type RequestContent<Route> = Route extends { requestBody?: infer Message } ? Content<Message> : never;
type SuccessResponses<Route> = Route extends { responses: infer Responses }
  ? Responses[keyof Responses & (200 | 201 | 202)]
  : never;
type Metadata<Envelope> = Envelope extends { metadata: infer Value } ? Exclude<Value, undefined> : never;

export type Body<M extends Method, P extends keyof paths> =
  Json<RequestContent<paths[P][M]>> | Upload<RequestContent<paths[P][M]>>;
export type Result<M extends Method, P extends keyof paths> = Metadata<Json<Content<SuccessResponses<paths[P][M]>>>>;

/** The type of a list's objects. The OpenAPI document also allows URLs as entries, which this type excludes. */
export type Item<P extends keyof paths> =
  Result<"get", P> extends infer List ? (List extends (infer Entry)[] ? Exclude<Entry, string> : never) : never;

const serializeQuery = createQuerySerializer();

/** Fills in the path's parameters, and puts the others into the query unless they are empty. */
export function urlOf(path: string, params: unknown): string {
  const entries = Object.entries(params ?? {});
  const query = entries.filter(([name, value]) => !path.includes(`{${name}}`) && value !== "" && value !== false);
  const search = serializeQuery(Object.fromEntries(query));
  return defaultPathSerializer(path, Object.fromEntries(entries)) + (search && `?${search}`);
}

export function request<M extends Method, P extends Path<M> & keyof paths>(
  method: M,
  path: P,
  params: Params<M, P>,
  body?: Body<M, P>,
  headers?: Record<string, string>,
): ApiRequest<Result<M, P>> {
  return { method, url: urlOf(path, params), ...(body !== undefined && { body }), ...(headers && { headers }) };
}

/** Builds a request that lists the objects of a collection instead of their URLs. */
export function list<P extends Path<"get">>(path: P, params: Params<"get", P>): ApiRequest<Item<P>[]> {
  return { method: "get", url: urlOf(path, Object.assign({ recursion: 1 }, params)) };
}
