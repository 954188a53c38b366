import { type Answer, ApiError, fetchRaw, headersOf, send, unwrap } from "./client";

import { type ApiRequest, request } from "./request";

/** Sends a file. Only XMLHttpRequest reports progress over HTTP/1.1. */
export async function upload<T>(
  request: ApiRequest<T>,
  onProgress?: (text: string) => void,
  signal?: AbortSignal,
): Promise<Answer<T>> {
  const transfer = new XMLHttpRequest();
  const warn = (event: Event) => event.preventDefault();
  window.addEventListener("beforeunload", warn);
  await new Promise((resolve) => {
    transfer.open(request.method.toUpperCase(), request.url);
    for (const [name, value] of Object.entries(headersOf(request))) transfer.setRequestHeader(name, value);
    transfer.upload.onprogress = ({ loaded, total }) =>
      onProgress?.(`Uploading: ${Math.floor((100 * loaded) / (total || 1))}%`);
    transfer.onloadend = resolve;
    signal?.addEventListener("abort", () => transfer.abort());
    transfer.send(request.body instanceof Blob ? request.body : null);
  }).finally(() => window.removeEventListener("beforeunload", warn));
  if (transfer.status === 0)
    throw new ApiError(signal?.aborted ? "The upload was cancelled" : "The upload was interrupted: try again");
  return unwrap(transfer.status, transfer.responseText);
}

/** Lets the browser save the answer. It cannot send the proof there, so the URL gets a ticket. */
export async function download({ url }: ApiRequest) {
  const target = new URL(url, location.origin);
  const { data } = await send(request("post", "/1.0/auth/tickets", {}, { url: target.pathname + target.search }));
  // Without a name, the browser takes the server's, or else the end of the path.
  const name = target.searchParams.get("path")?.replace(/.*\//s, "") ?? "";
  Object.assign(document.createElement("a"), { href: data.url, download: name }).click();
}

/** Whether a request for a guest's file would return a directory. */
export async function isDirectory(request: ApiRequest, signal?: AbortSignal): Promise<boolean> {
  const response = await fetchRaw(request, signal);
  await response.body?.cancel();
  return response.headers.get("X-Incus-type") === "directory";
}

/** Reads at most `limit` bytes of an answer as text. */
export async function readText(request: ApiRequest, signal?: AbortSignal, limit = 1 << 20) {
  const reader = (await fetchRaw(request, signal)).body?.getReader();
  const decoder = new TextDecoder();
  let [text, size] = ["", 0];
  while (reader && size <= limit) {
    const { value } = await reader.read();
    if (!value) return { text: text + decoder.decode(), truncated: false };
    text += decoder.decode(value.subarray(0, limit - size), { stream: true });
    size += value.length;
  }
  await reader?.cancel();
  return { text, truncated: size > limit };
}
