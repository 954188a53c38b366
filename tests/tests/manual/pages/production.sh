# shellcheck shell=bash
create web
page 'basalt doctor'
