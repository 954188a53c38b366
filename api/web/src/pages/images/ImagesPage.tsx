// The list of images.
import { Disc, Plus } from "lucide-react";
import { ActionButton, ActionMenu } from "../../actions";
import {
  addAlias,
  deleteImage,
  downloadImage,
  refreshImage,
  removeAlias,
  uploadImage,
} from "../../actions/catalog/image";
import { type Schema, useAccess, useList } from "../../api";
import { useProject } from "../../shell";
import { bytes, Empty, href, MenuItem, navigate, Page, Table, Time } from "../../ui";
import { kindOf } from "../instances/common";

const ACTIONS = [addAlias, removeAlias, refreshImage, deleteImage];

const shortFingerprint = (fingerprint: string) => fingerprint.slice(0, 12);
const nameOf = ({ aliases, fingerprint }: Schema<"Image">) => aliases[0]?.name ?? shortFingerprint(fingerprint);
const aliasesOf = (image: Schema<"Image">) => image.aliases.map(({ name }) => name).join(", ") || nameOf(image);

export default function ImagesPage() {
  const { project: currentProject, allProjects, scope: projectQuery } = useProject();
  const { can } = useAccess();
  const images = useList("/1.0/images", projectQuery);
  // An action's `target` is the object that it applies to. Uploads and downloads apply to the current project.
  const target = { project: currentProject };
  const renderMenu = (image: Schema<"Image">) => {
    const name = nameOf(image);
    const project = allProjects ? image.project : currentProject;
    const openCreatePage = () => navigate(href(["create-instance"], { project, image: name, type: image.type }));
    return (
      <ActionMenu compact actions={ACTIONS} target={{ ...image, name, project }}>
        {can("edit", project) && <MenuItem label="Create instance" icon={Plus} onAction={openCreatePage} />}
      </ActionMenu>
    );
  };
  const actions = (
    <>
      <ActionButton action={uploadImage} target={target} />
      {Boolean(images.data?.length) && <ActionButton action={downloadImage} target={target} variant="primary" />}
    </>
  );
  return (
    <Page title="Images" actions={actions}>
      {/* With `fill`, the table takes the remaining height of the page. */}
      <Table
        fill
        label="images"
        rows={images}
        rowKey={(row) => `${row.project}/${row.fingerprint}`}
        sort="name"
        menu={renderMenu}
        columns={[
          { title: "Name", value: aliasesOf, grow: 1 },
          allProjects && { title: "Project", value: (row) => row.project, width: 100, hideRank: 3 },
          { title: "Type", value: (row) => kindOf(row).label, width: 96 },
          { title: "Description", value: (row) => row.properties.description, width: 160, grow: 2, hideRank: 2 },
          { title: "Fingerprint", value: (row) => shortFingerprint(row.fingerprint), mono: true, hideRank: 5 },
          { title: "Updates", value: (row) => (row.auto_update ? "Automatic" : ""), width: 96, hideRank: 6 },
          {
            title: "Size",
            value: (row) => row.size,
            cell: (row) => bytes(row.size),
            width: 90,
            align: "end",
            hideRank: 1,
          },
          {
            title: "Last used",
            value: (row) => Date.parse(row.last_used_at),
            cell: (row) => <Time value={row.last_used_at} />,
            width: 104,
            hideRank: 4,
          },
        ]}
        empty={
          <Empty
            icon={Disc}
            title="No images"
            action={<ActionButton action={downloadImage} target={target} variant="primary" withCommand />}
          >
            Instances are created from images.
          </Empty>
        }
      />
    </Page>
  );
}
