# shellcheck shell=bash
basalt project create shop
basalt create --empty web
page 'basalt audit'
