// Package images builds OCI layouts for tests from the programs of this machine, which must have Debian's packages
// busybox-static, postgresql, redis-server and nginx-light.
//
//	base      BusyBox, gosu, and the users root and app (1000)
//	postgres  with psql and pg_isready; it takes POSTGRES_PASSWORD, POSTGRES_PASSWORD_FILE, POSTGRES_USER, POSTGRES_DB,
//	          POSTGRES_HOST_AUTH_METHOD, POSTGRES_INITDB_ARGS, PGDATA and /docker-entrypoint-initdb.d
//	probe     runs tests/internal/probe; it must be built from within the module
//	redis     with redis-cli
//	nginx     it serves /usr/share/nginx/html on port 80, as /etc/nginx/conf.d/default.conf says
//
// The servers behave as their published images do: they start as root, give their directories to a user of their own
// and then switch to it. All share the layer of base, and equal input gives equal digests.
//
// A Go test calls [Write]. The sessions and guides of tests/script have the command mkimage, which elsewhere is
// go run ./tests/internal/images/mkimage:
//
//	mkimage [-tag TAG] [-add DIR] [-config JSON] NAME LAYOUT
package images
