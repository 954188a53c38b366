// The Logs tab of an instance: its console output and its log files.
import { type InstanceRow, request, useGet } from "../../../api";
import { Select, useSearchParam } from "../../../ui";
import { TextFile } from "./TextFile";

const CONSOLE_LOG = "console";

/** Removes the colour and cursor sequences of a console log, which would otherwise be displayed as escapes. */
function stripTerminalCodes(text: string): string {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern must match control characters
  return text.replace(/\u001b(\[[0-?]*[ -/]*[@-~]|[0-~])|[\r\0]/g, "");
}

export function Logs({ instance: { name, project } }: { instance: InstanceRow }) {
  const [file, setFile] = useSearchParam("log", CONSOLE_LOG);
  // `every: false` turns off the periodic reload of the list.
  const { data: fileUrls = [] } = useGet("/1.0/instances/{name}/logs", { name, project }, { every: false });
  const files = fileUrls.map((url) => decodeURIComponent(url.replace(/\?.*/, "").replace(/.*\//, "")));
  const source =
    file === CONSOLE_LOG
      ? request("get", "/1.0/instances/{name}/console", { name, project })
      : request("get", "/1.0/instances/{name}/logs/{file}", { name, project, file });
  return (
    <TextFile source={source} label={`Log ${file}`} clean={file === CONSOLE_LOG ? stripTerminalCodes : undefined}>
      <Select
        label="Log"
        hideLabel
        options={[{ value: CONSOLE_LOG, label: "Console output" }, ...files]}
        value={file}
        onChange={setFile}
      />
    </TextFile>
  );
}
