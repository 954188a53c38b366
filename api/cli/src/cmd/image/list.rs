//! `basalt image list`: images as a table with selectable columns.

use anyhow::Result;
use basalt_types::image::Image;
use clap::Args;

use super::remote::server_url;
use crate::conf::LOCAL;
use crate::context::Context;
use crate::output::{self, Output};
use crate::table::{Column, Table, select_columns};

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Filter by alias or fingerprint prefix, or by property (KEY=VALUE)
    filters: Vec<String>,
    /// Columns: l shortest alias, L all aliases, f fingerprint, F full fingerprint, p public, d description, a
    /// architecture, t type, s size, u upload time, e project
    #[arg(short, long)]
    columns: Option<String>,
    /// List images in all projects
    #[arg(long)]
    all_projects: bool,
    #[command(flatten)]
    output: Output,
}

/// For each column: the letter that selects it, its heading, and the function that renders its cell.
const COLUMNS: &[Column<Image>] = &[
    ('e', "PROJECT", |i| i.project.clone()),
    ('l', "ALIAS", |i| aliases(i).min_by_key(|name| name.len()).unwrap_or_default().to_owned()),
    ('L', "ALIAS", |i| aliases(i).collect::<Vec<_>>().join("\n")),
    ('f', "FINGERPRINT", |i| i.fingerprint.chars().take(12).collect()),
    ('F', "FINGERPRINT", |i| i.fingerprint.clone()),
    ('p', "PUBLIC", |i| if i.public { "yes" } else { "no" }.to_owned()),
    ('d', "DESCRIPTION", |i| i.properties.get("description").cloned().unwrap_or_default()),
    ('a', "ARCHITECTURE", |i| i.architecture.clone()),
    ('t', "TYPE", |i| i.kind.to_uppercase()),
    ('s', "SIZE", |i| output::format_bytes(u64::try_from(i.size).unwrap_or(0))),
    ('u', "UPLOADED", |i| output::format_date_time(&i.uploaded_at)),
];

fn aliases(image: &Image) -> impl Iterator<Item = &str> {
    image.aliases.iter().map(|alias| alias.name.as_str())
}

pub(super) async fn list(context: &Context, args: &List) -> Result<()> {
    let default_columns = if args.all_projects { "eLfpdatsu" } else { "Lfpdatsu" };
    let columns = select_columns(COLUMNS, args.columns.as_deref().unwrap_or(default_columns), "image list")?;
    let remotes = context.conf.remotes()?;
    let mut images = match server_url(&remotes, &context.remote_name(&remotes)) {
        // The remote is an image server. The default cluster fetches its list of images.
        Some(server) => {
            let cluster_context = context.at_remote(remotes.default_remote.as_deref().unwrap_or(LOCAL));
            cluster_context.client()?.remote_images(server).await?
        }
        None if args.all_projects => context.client()?.images_of_all_projects().await?,
        None => {
            let server_side_filter = None;
            context.client()?.images(server_side_filter).await?
        }
    };
    images.retain(|image| args.filters.iter().all(|filter| matches_filter(image, filter)));
    args.output.print_list(&images, || Table::from_objects(&columns, &images))
}

fn matches_filter(image: &Image, filter: &str) -> bool {
    match filter.split_once('=') {
        Some(("type", value)) => image.kind == value,
        Some(("architecture", value)) => image.architecture == value,
        Some((key, value)) => image.properties.get(key).is_some_and(|text| text == value),
        None => image.fingerprint.starts_with(filter) || aliases(image).any(|name| name.starts_with(filter)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_letters() {
        let text = r#"{"fingerprint":"0123456789abcdef","aliases":[{"name":"debian/12"},{"name":"deb"}],"size":1024}"#;
        let image: Image = serde_json::from_str(text).unwrap();
        let columns = |letters| select_columns(COLUMNS, letters, "image list");
        let cells: Vec<String> = columns("l,Lfs").unwrap().iter().map(|(.., cell)| cell(&image)).collect();
        assert_eq!(cells, ["deb", "debian/12\ndeb", "0123456789ab", "1.00KiB"]);
        assert!(columns("lx").is_err());
    }
}
