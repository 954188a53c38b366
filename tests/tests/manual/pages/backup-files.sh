# shellcheck shell=bash
basalt storage create fast dir
basalt storage volume create default data
mkdir /backups
launch web
page 'basalt export web'
basalt delete --force web
page 'basalt import web.tar.gz'
# Another project stands for the other host.
basalt project create other -c features.profiles=false
replace 'ssh HOST' BASALT_PROJECT=other
page 'basalt export web -'

launch db
basalt storage volume create default tables
basalt storage volume attach default tables db /srv
page 'basalt export db'
mv db.tar.gz with-volumes.tar.gz
page 'basalt export db --without-volumes'
mv with-volumes.tar.gz db.tar.gz
basalt delete --force db
basalt storage volume delete default tables
page 'basalt import db.tar.gz'
basalt storage volume show fast db2-tables
page 'basalt export db /backups/'
