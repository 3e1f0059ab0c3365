# Automounts of autofs and of systemd reach running tasks below the followed directories, read-only and without /dc.
[ ! -e /etc/auto.master.d/test.autofs ] || systemctl restart autofs
mkdir -p /srv/export/{ada,bob,eve,late,sw/bin,direct,multi/inner,inner,unit,other}
for name in ada bob eve late sw direct multi inner unit other; do echo $name >/srv/export/$name/name; done
chmod -R 777 /srv/export
printf '#!/bin/sh\necho tool\n' | install /dev/stdin /srv/export/sw/bin/tool
printf '%s\n' '/auto/home /etc/auto.home --timeout=3' '/- /etc/auto.direct' '/other /etc/auto.other' \
	>/etc/auto.master.d/test.autofs
printf '%s\n' 'tree -fstype=bind :/dc' 'multi -fstype=bind / :/srv/export/multi /inner :/srv/export/inner' \
	'link -fstype=bind,symlink :/srv/export/bob' '* -fstype=bind :/srv/export/&' >/etc/auto.home
echo '/auto/direct -fstype=bind :/srv/export/direct' >/etc/auto.direct
echo 'x -fstype=bind :/srv/export/other' >/etc/auto.other
systemctl restart autofs
for point in /auto/unit /efi; do
	unit=$(systemd-escape -p $point)
	printf '[Mount]\nWhat=/srv/export/unit\nWhere=%s\nOptions=bind\n' $point >"/run/systemd/system/$unit.mount"
	printf '[Automount]\nWhere=%s\n' $point >"/run/systemd/system/$unit.automount"
	systemctl daemon-reload
	systemctl stop "$unit.mount"
	systemctl start "$unit.automount"
done

# An automount point at the top, such as /efi on most machines, keeps no task from starting.
same "$(run top '' 'echo started')" started
eventually says '^warning .* /auto/direct, /auto/home, /auto/unit, /other after' findings automounts

setting '"DCD_FOLLOW_MOUNTS=/auto,/efi" DCD_NESTED_CONTAINERS=true'
eventually says 'automounted at /other after' findings automounts
same "$(cat /efi/name)" unit
serve user 'user: nobody' true
same "$(inside user 'cat /efi/name')" unit
names='cat /auto/home/{ada,multi,multi/inner,link}/name /auto/{direct,unit}/name'
same "$(inside user "bash -c '$names'" | xargs)" 'ada multi inner bob direct unit'
says 'Read-only file system' inside user 'touch /auto/home/ada/new'
same "$(inside user 'grep " /auto/home/ada " /proc/self/mountinfo' | cut -d' ' -f6)" ro,nosuid,nodev,relatime
says 'No such file' inside user 'ls /auto/home/missing'
says 'No such file' inside user 'ls /auto/home/tree/data'
says '^data$' ls /auto/home/tree
says 'symbolic links|not permitted' inside user 'cat /other/x/name'

# A task holds only what it has looked at, and can use that for its whole life.
same "$(cat /auto/home/eve/name)" eve
eventually says '^eve$' inside user 'ls /auto/home'
eventually says '^0$' grep -c ' /auto/home/eve ' /proc/self/mountinfo
same "$(inside user 'cat /auto/home/ada/name /auto/home/eve/name' | xargs)" 'ada eve'

# A namespace of the task's own gets them too, and cannot make them writable.
same "$(inside user 'unshare -Urm --propagation slave sh -c "cd /auto/home/late; cat name
	mount -o remount,bind,rw /auto/home/late 2>/dev/null || echo refused"' | xargs)" 'late refused'

# A command is found in a directory that is not mounted yet. A volume may be below an automount.
echo "{name: tool, command: [tool], env: {PATH: /auto/home/sw/bin}}" >/dev/shm/spec
submit
same "$(timeout 300 cat /dc/jobs/tool/{wait,tasks/0/stdout} | xargs)" 'succeeded tool'
same "$(run volume "volumes: {/auto/home/bob/v: {source: $WORK/v}}" \
	'echo kept >/auto/home/bob/v/file; cat /auto/home/bob/name /auto/home/sw/name' | xargs) $(cat $WORK/v/file)" \
	'bob sw kept'

# They work after a restart of the daemon and of the automounter.
systemctl restart dcd autofs
eventually says '^other$' inside user 'cat /auto/home/other/name'
