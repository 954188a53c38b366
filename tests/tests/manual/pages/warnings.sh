# shellcheck shell=bash
page 'basalt warning list'
