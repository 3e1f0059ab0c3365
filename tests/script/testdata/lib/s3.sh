# Functions for the scripts of the S3 endpoint.
OUT=out

# serve USER... starts the endpoint with a port for each node, and makes the users and their keys.
serve() {
	dcctl s3 start --port 0 >urls 2>started || cat started
	dcctl s3 ca >ca.pem
	for user; do mkdir "$DC1/auth/users/$user" && dcctl s3 key "$user" >"$user.key"; done
}

url() { awk -v node="n$1" '$1 == node { print $2; found = 1 } END { exit !found }' urls; }

# s3 USER NODE METHOD PATH [CURL-ARGUMENT...] prints the code of the error, or else the status. The answer is in $OUT.
s3() (
	. "./$1.key" && endpoint=$(url "$2") || exit
	status=$(curl -s -m 60 --noproxy '*' --cacert ca.pem --aws-sigv4 aws:amz:us-east-1:s3 \
		-u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
		-o "$OUT" -D "$OUT.head" -w '%{http_code}' -X "$3" "$endpoint/$4" "${@:5}")
	[ "$status" -ge 400 ] && grep -oP '<Code>\K\w+' "$OUT" || echo "$status"
)

# gives WANT ARGUMENT... succeeds if s3 prints WANT.
gives() { s3 "${@:2}" | grep -qx "$1"; }

etag() { grep -ioP '^etag: "\K[^"]+' "$OUT.head"; }
