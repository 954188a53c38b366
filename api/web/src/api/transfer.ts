// File uploads and downloads.
import { type Answer, ApiError, fetchRaw, headersOf, parseResponse, send } from "./client";

import { type ApiRequest, request } from "./request";

/** Sends a file. Uses XMLHttpRequest, because `fetch` cannot report the progress of an upload over HTTP/1.1. */
export async function upload<T>(
  request: ApiRequest<T>,
  onProgress?: (text: string) => void,
  signal?: AbortSignal,
): Promise<Answer<T>> {
  const transfer = new XMLHttpRequest();
  const confirmUnload = (event: Event) => event.preventDefault();
  window.addEventListener("beforeunload", confirmUnload);
  await new Promise((resolve) => {
    transfer.open(request.method.toUpperCase(), request.url);
    for (const [name, value] of Object.entries(headersOf(request))) transfer.setRequestHeader(name, value);
    transfer.upload.onprogress = ({ loaded, total }) =>
      onProgress?.(`Uploading: ${Math.floor((100 * loaded) / (total || 1))}%`);
    transfer.onloadend = resolve;
    signal?.addEventListener("abort", () => transfer.abort());
    transfer.send(request.body instanceof Blob ? request.body : null);
  }).finally(() => window.removeEventListener("beforeunload", confirmUnload));
  if (transfer.status === 0)
    throw new ApiError(signal?.aborted ? "The upload was cancelled" : "The upload was interrupted: try again");
  // `parseResponse` parses the API's response envelope, and throws if the envelope reports an error.
  return parseResponse(transfer.status, transfer.responseText);
}

/**
 * Lets the browser save the response as a file. A browser download cannot send the login's authentication header, so
 * the URL carries a ticket instead: a signature from the server that authorizes this URL for a limited time.
 */
export async function download({ url }: ApiRequest) {
  const target = new URL(url, location.origin);
  const { data } = await send(request("post", "/1.0/auth/tickets", {}, { url: target.pathname + target.search }));
  // The `path` parameter names a file in a guest. Without it, the name is empty, and the browser uses the file name
  // from the server, or else the end of the URL's path.
  const name = target.searchParams.get("path")?.replace(/.*\//s, "") ?? "";
  Object.assign(document.createElement("a"), { href: data.url, download: name }).click();
}

/** Whether a request for a guest's file would return a directory. */
export async function isDirectory(request: ApiRequest, signal?: AbortSignal): Promise<boolean> {
  const response = await fetchRaw(request, signal);
  await response.body?.cancel();
  return response.headers.get("X-Incus-type") === "directory";
}

/** Reads at most `maxBytes` of a response as text. */
export async function readText(request: ApiRequest, signal?: AbortSignal, maxBytes = 1 << 20) {
  const reader = (await fetchRaw(request, signal)).body?.getReader();
  const decoder = new TextDecoder();
  let text = "";
  let size = 0;
  while (reader && size <= maxBytes) {
    const { value } = await reader.read();
    if (!value) return { text: text + decoder.decode(), truncated: false };
    text += decoder.decode(value.subarray(0, maxBytes - size), { stream: true });
    size += value.length;
  }
  await reader?.cancel();
  return { text, truncated: size > maxBytes };
}
