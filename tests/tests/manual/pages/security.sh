# shellcheck shell=bash
basalt project create lab -c restricted=true
page 'basalt trust token'
