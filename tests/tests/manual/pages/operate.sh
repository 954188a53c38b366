# shellcheck shell=bash
page 'basalt doctor'
