import { useQuery } from "@tanstack/react-query";
import { Download, FileQuestion, RefreshCw } from "lucide-react";
import type { ReactNode } from "react";
import { type ApiRequest, readText } from "../../../api";
import { Button, Empty, Loaded, Notice, TextBlock } from "../../../ui";
import { saveDownload } from "./save";

interface TextFileProps {
  source: ApiRequest;
  label: string;
  /** Applied to the text before it is shown. */
  clean?: ((text: string) => string) | undefined;
  /** Rendered in the toolbar, before the buttons. */
  children: ReactNode;
}

/**
 * Shows the first MiB of a file or a log. It is not refreshed automatically, because each read is recorded in the audit
 * log.
 */
export function TextFile({ source, label, clean = String, children }: TextFileProps) {
  const query = useQuery({
    queryKey: [source.url, "text"],
    queryFn: ({ signal }) => readText(source, signal),
    refetchInterval: false,
    refetchOnWindowFocus: false,
    gcTime: 0,
    // Excludes this query when the console invalidates its cached queries.
    meta: { once: true },
  });
  const renderContent = (text: string) => {
    if (text === "") return <Empty icon={FileQuestion} title="The file is empty" />;
    if (text.includes("\0"))
      return (
        <Empty icon={FileQuestion} title="This is not a text file">
          Download it to see its contents.
        </Empty>
      );
    return (
      <TextBlock fill label={label}>
        {text}
      </TextBlock>
    );
  };
  return (
    <>
      <div className="row wrap">
        <div className="row grow">{children}</div>
        <Button icon={RefreshCw} label="Read again" onPress={() => query.refetch()} />
        <Button icon={Download} onPress={() => saveDownload(source)}>
          Download
        </Button>
      </div>
      {query.data?.truncated && <Notice>Only the first MiB is shown.</Notice>}
      <Loaded query={query}>{({ text }) => renderContent(clean(text))}</Loaded>
    </>
  );
}
