// Sends requests to the API, and turns its responses into data or into an `ApiError`.
import { createStore } from "../store";
import { connection, recordConnectionState } from "./connection";
import type { ApiRequest, Editable } from "./request";
import type { ErrorCause, Operation } from "./types";

/** A refused or failed request, with the server's message if there is one. `status` is 0 if no HTTP status applies. */
export class ApiError extends Error {
  readonly status: number;
  override readonly cause: ErrorCause | undefined;

  constructor(message: string, status = 0, cause?: ErrorCause) {
    super(message);
    this.status = status;
    this.cause = cause;
  }
}

export function hasCause(error: unknown, type: ErrorCause["type"]): boolean {
  return error instanceof ApiError && error.cause?.type === type;
}

export function hasStatus(error: unknown, ...statuses: number[]): boolean {
  return error instanceof ApiError && statuses.includes(error.status);
}

/**
 * The key in `localStorage` of the "proof", a secret of the login session that is sent with each request. The session's
 * other secret is a cookie that scripts cannot read.
 */
export const PROOF_STORAGE_KEY = "basalt.proof";

/** Counts the responses with status 401 or 403. Each suggests that the login session has ended or has lost rights. */
export const refusedRequestCount = createStore(0);

/** Parses JSON from the server. The result is assumed to have the type `T`, and is not validated. */
export function decode<T>(text: string): T {
  return JSON.parse(text) as T;
}

/** The JSON object that wraps every API response. `metadata` is the result, or the operation if `type` is "async". */
interface Envelope<T> {
  type: string;
  error?: string;
  error_cause?: ErrorCause;
  metadata: T & Operation;
}

export interface Answer<T> {
  data: T;
  etag: string;
  /** The operation that the request has started, if any. `data` is then the same object. */
  operation: Operation | undefined;
}

export function headersOf({ body, headers }: ApiRequest): Record<string, string> {
  const proof = localStorage.getItem(PROOF_STORAGE_KEY);
  const type = body instanceof Blob ? "application/octet-stream" : "application/json";
  // A browser sends each character of a header as one byte, and the server expects UTF-8.
  const toUtf8Bytes = (text: string) => String.fromCharCode(...new TextEncoder().encode(text));
  const encoded = Object.fromEntries(Object.entries(headers ?? {}).map(([name, value]) => [name, toUtf8Bytes(value)]));
  return { ...(proof && { "X-Basalt-Proof": proof }), ...(body !== undefined && { "Content-Type": type }), ...encoded };
}

/** Parses the body of a response, and throws an `ApiError` if the request has failed. */
export function parseResponse<T>(status: number, text: string, etag = ""): Answer<T> {
  let envelope: Envelope<T>;
  try {
    envelope = decode(text);
  } catch {
    throw new ApiError(`The answer (HTTP ${status}) is not from the API: check any proxy in front of it`, status);
  }
  if (status === 401 || status === 403) refusedRequestCount.set(refusedRequestCount.get() + 1);
  if (status >= 400) throw new ApiError(envelope.error || `HTTP ${status}`, status, envelope.error_cause);
  return { data: envelope.metadata, etag, operation: envelope.type === "async" ? envelope.metadata : undefined };
}

/**
 * Sends a request and returns the unparsed response, for content that is not JSON, such as a log or a screenshot.
 * Throws an `ApiError` if the request fails.
 */
export async function fetchRaw(request: ApiRequest, signal?: AbortSignal): Promise<Response> {
  const { method, url, body } = request;
  const payload = body instanceof Blob ? body : (JSON.stringify(body) ?? null);
  const options = { method: method.toUpperCase(), headers: headersOf(request), body: payload, signal: signal ?? null };
  const response = await fetch(url, options).catch((error) => {
    if (signal?.aborted) throw error;
    const advice = method === "get" ? "" : ": check whether the change was made before you repeat it";
    throw new ApiError(`The server did not answer${advice}`);
  });
  // This header means that the member's data may be out of date. Only the change from "live" to "stale" is recorded
  // here. All other changes come from the websocket that watches the instances, which also reports a lost quorum.
  if (response.headers.has("x-basalt-stale") && connection.get().state === "live") recordConnectionState("stale");
  if (!response.ok) parseResponse(response.status, await response.text());
  return response;
}

/** Sends a request. If the request starts an operation, this does not wait for its end; use `perform` for that. */
export async function send<T>(request: ApiRequest<T>, signal?: AbortSignal): Promise<Answer<T>> {
  const response = await fetchRaw(request, signal);
  return parseResponse(response.status, await response.text(), response.headers.get("etag") ?? "");
}

/** The maximum number of attempts at a read-modify-write while other clients keep changing the object. */
const EDIT_ATTEMPTS = 3;

/**
 * Like `send`, but a request with a `revise` function is a read-modify-write: it reads the object, lets `revise`
 * compute the body, and sends that with the object's ETag. If the object has changed meanwhile (status 412), it starts
 * again.
 */
export async function sendChange<T>(change: ApiRequest<T>): Promise<Answer<T>> {
  if (!change.revise) return send(change);
  for (let attempt = 1; ; attempt++) {
    const { data, etag } = await send<Editable>({ method: "get", url: change.url });
    try {
      return await send({ ...change, body: change.revise(data), headers: { ...change.headers, "If-Match": etag } });
    } catch (error) {
      if (!hasStatus(error, 412) || attempt === EDIT_ATTEMPTS) throw error;
    }
  }
}
