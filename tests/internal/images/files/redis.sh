#!/bin/sh
# Options and a configuration file are for the server, which runs as redis in a directory of its own.
set -e
case $1 in -* | *.conf) set -- redis-server "$@" ;; esac
if [ "$1" = redis-server ]; then
	if [ "$(id -u)" = 0 ]; then
		find . ! -user redis -exec chown redis {} +
		exec gosu redis "$0" "$@"
	fi
	umask 077
	set -- "$@" --protected-mode no # the published image is built that way
fi
exec "$@"
