# Prints the caller's ids, and whether it may read and write each of the paths in data/paths. It changes nothing.
# It runs in a job and in a login, in the top directory of the mount.

errors=$(mktemp)
trap 'rm "$errors"' EXIT

# attempt FIELD COMMAND...: print the command's error. A status does not tell a failed read from an empty file.
attempt() {
	"${@:2}" 2>"$errors"
	IFS= read -r error <"$errors"
	error=${error##*: }
	echo "$1"$'\t'"${error:-allowed}"
}
reads() { read -rn1 _ <"$1"; }
writes() { : >>"$1"; }
lists() { : <"$1"; }
changes() { [ -w "$1" ] || echo refused >&2; }

echo $'ids\t'"$(id -u) $(id -g) $(id -G | tr ' ' '\n' | sort -n | paste -sd,)"
while IFS= read -r path; do
	if [ -d "$path" ]; then
		attempt "list $path" lists "$path"
		attempt "change $path" changes "$path"
		continue
	fi
	attempt "read $path" reads "$path"
	case $path in
	auth/* | metrics/* | jobs/*/spec) attempt "write $path" changes "$path" ;; # their close would commit
	*) attempt "write $path" writes "$path" ;;
	esac
done <data/paths
