#!/bin/sh
# Gives the data directory to postgres, becomes that user, and creates the database if the directory has none.
set -e
case $1 in -*) set -- postgres "$@" ;; esac
[ "$1" = postgres ] || exec "$@"

mkdir -p "$PGDATA"
chmod 700 "$PGDATA" || true
if [ "$(id -u)" = 0 ]; then
	find "$PGDATA" /var/run/postgresql/ ! -user postgres -exec chown postgres {} +
	exec gosu postgres "$0" "$@"
fi
[ ! -s "$PGDATA/PG_VERSION" ] || exec "$@"

[ -z "$POSTGRES_PASSWORD_FILE" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE")
: "${POSTGRES_USER:=postgres}" "${POSTGRES_DB:=$POSTGRES_USER}" "${POSTGRES_HOST_AUTH_METHOD:=scram-sha-256}"
if [ -z "$POSTGRES_PASSWORD" ] && [ "$POSTGRES_HOST_AUTH_METHOD" != trust ]; then
	echo "There is no database yet, and POSTGRES_PASSWORD is not set." >&2
	exit 1
fi
printf '%s\n' "${POSTGRES_PASSWORD:-unused}" >/tmp/password
initdb --username="$POSTGRES_USER" --pwfile=/tmp/password $POSTGRES_INITDB_ARGS
rm /tmp/password
echo "host all all all $POSTGRES_HOST_AUTH_METHOD" >>"$PGDATA/pg_hba.conf"
echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"

# Until the database is complete, the server listens only on its socket.
pg_ctl -w -t 600 -o "-c listen_addresses='' -p ${PGPORT:-5432}" start
sql() { psql -v ON_ERROR_STOP=1 --no-psqlrc --username "$POSTGRES_USER" "$@"; }
[ "$POSTGRES_DB" = postgres ] || echo 'CREATE DATABASE :"db"' | sql --dbname postgres --set db="$POSTGRES_DB"
export POSTGRES_USER POSTGRES_DB
for file in /docker-entrypoint-initdb.d/*; do
	case $file in
	*.sh) if [ -x "$file" ]; then "$file"; else . "$file"; fi ;;
	*.sql) sql --dbname "$POSTGRES_DB" -f "$file" ;;
	*.sql.gz) gunzip -c "$file" | sql --dbname "$POSTGRES_DB" ;;
	esac
done
pg_ctl -w -t 600 -m fast stop
echo "PostgreSQL init process complete; ready for start up."
exec "$@"
