// The action list and the content type labels of storage volumes.
import { attachVolume, deleteVolume, renameVolume, snapshotVolume } from "../../actions/catalog/storage";

export const volumeActions = [attachVolume, snapshotVolume, renameVolume, deleteVolume];

const CONTENT_TYPE_LABELS: Record<string, string> = {
  filesystem: "File system",
  block: "Block device",
  iso: "ISO image",
};

export function contentTypeLabel({ content_type }: { content_type: string }): string {
  return CONTENT_TYPE_LABELS[content_type] ?? content_type;
}
