# shellcheck shell=bash
cluster 2
mkdir /mnt/nas
launch web --target node1
basalt storage volume create default data --target node1
basalt storage volume create default cache --target node1
basalt storage volume attach default data web /srv/data
basalt storage volume attach default cache web /srv/cache
page 'basalt backup key'
page 'basalt backup target create nas'

basalt backup key /etc/basalt/backup/off-site.key
printf 'aws_access_key_id = AKIDEXAMPLE\naws_secret_access_key = secret\n' > /etc/basalt/backup/off-site.s3
chmod 600 /etc/basalt/backup/off-site.s3
replace 'https://s3.example.org s3.bucket=backups' "https://$SERVERS:9000 s3.bucket=safe"
page 'basalt backup target create off-site'
page 'basalt config device set web cache'
page 'basalt backup target set nas schedule'
page 'basalt backup target set nas verify'

basalt backup run nas default/data
replace web/20261123-000000 "$(basalt backup list nas web --format csv | grep -om1 'web/[-0-9]*')"
basalt delete --force web
basalt storage volume delete default data
page 'basalt backup restore nas web'
basalt delete web
page 'basalt backup restore nas web/'
basalt delete web
basalt storage volume delete default data
page 'basalt backup restore nas default/data'

basalt storage volume delete default data2
basalt storage volume create default data --target node2
page 'basalt backup run nas default/data'
