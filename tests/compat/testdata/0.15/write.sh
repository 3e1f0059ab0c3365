# What the release writes before its clean stop: all that 0.14 stores, and what is new in 0.15.

. "$testdata/0.14/write.sh"

# The group staff has got an unused gid.
echo bob >auth/groups/barred
echo 'gid barred 61100' >auth/ctl
mkdir -m 770 data/team
echo plan >data/team/file
chgrp -R "$(group_gids ada)" data/team
setfacl -m g:61100:- data/team/file

mkdir "$scratch/context"
echo 'from the context' >"$scratch/context/note"
printf 'FROM %s\nCOPY note /note\nCMD ["/program"]\n' "$(cat data/notes/image)" >"$scratch/context/Dockerfile"
DC_BUILD_CACHE=16M dcctl image build -t built "$scratch/context"
dcctl image prune --build-cache # it is an ordinary disk, and large

dcctl s3 start --port 0 --domain s3.example >"$scratch/urls"
(
	. data/notes/s3-key
	put() {
		curl -fsS --noproxy '*' --cacert data/s3/.ca.pem --aws-sigv4 aws:amz:us-east-1:s3 -X PUT --data-binary "$2" \
			-u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
			"$(awk '$1 == "n1" { print $2 }' "$scratch/urls")/$1"
	}
	put photos ''
	put photos/public/cat $'a cat\n'
	put 'photos?policy=' '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Principal": "*",
		"Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/public/*"}]}'
)
dcctl s3 stop

# The second job waits until continue.sh gives the node its label, and keeps the snapshot meanwhile.
for job in snapshot-read:r1 snapshot-kept:r2; do
	echo "{name: ${job%:*}, constraints: [rack == ${job#*:}], command: [cat, /disk/journal], requeue: false,
	  volumes: {/disk: {source: /dc/data/disks/.dc/snapshots/first/db, disk: 16M, read-only: true}}}" | cat >jobs/new
done
grep succeeded jobs/snapshot-read/wait

# Root has a job of that name.
as 61005 bash -c 'exec 3<>jobs/new && echo "{name: nightly, constraints: [rack == none], command: [date]}" >&3 &&
	cat <&3' >data/notes/own-name
