import { type ApiRequest, download } from "../../../api";
import { notify } from "../../../ui";

/** Starts a download, and shows a notification if the server refuses it. */
export function saveDownload(source: ApiRequest) {
  download(source).catch((error) => notify("The download failed", error));
}
