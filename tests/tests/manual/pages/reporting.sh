# shellcheck shell=bash
page 'basalt version'
