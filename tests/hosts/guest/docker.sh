# docker: true under the host's runtime.
docker="image: $IMAGE, docker: true"
same "$(run first "$docker" 'echo $$ $HOME $PWD')" '1 /root /'
same "$(run init "$docker, init: true" 'echo $PPID')" 1
same "$(run named "$docker, hostname: queue" hostname)" queue
same "$(run domain "$docker, domainname: example.org" 'cat /proc/sys/kernel/domainname')" example.org
same "$(run nested "$docker, volumes: {/v: {source: $WORK/outer}, /v/in: {source: $WORK/inner}}, tmpfs: [/v/tmp]" \
	'echo a >/v/file; echo b >/v/in/file; stat -fc %T /v/tmp')" tmpfs
same "$(cat $WORK/{outer,inner}/file)" $'a\nb'
same "$(run sysctl "$docker, network: private, sysctls: {net.core.somaxconn: 777, kernel.msgmax: 9999}" \
	'cat /proc/sys/net/core/somaxconn /proc/sys/kernel/msgmax')" $'777\n9999'
same "$(run ulimits "$docker, ulimits: {nofile: '2000:900000', memlock: -1}" \
	'echo $(ulimit -Sn) $(ulimit -Hn) $(ulimit -l)')" '2000 900000 unlimited'
same "$(run setuid "$docker, user: app" 'id -un; /usr/bin/whoami')" $'app\nroot'
same "$(run no-setuid "$docker, user: app, no-new-privileges: true" /usr/bin/whoami)" app
says 'Read-only file system' run read-only "$docker, read-only: true" 'touch /file'
says 'out of memory' run large "$docker, memory: 64M" 'dd if=/dev/zero of=/dev/null count=1 bs=200M'

serve entered "$docker, hostname: queue, ulimits: {nofile: 3000}" true
look='echo $(hostname) $(ulimit -n) $(tr "\0" " " </proc/1/cmdline)'
same "$(inside entered "$look")" 'queue 3000 sleep 9999'
says /dev/pts/ dcctl job exec -t entered 0 tty

# The reason of a failed start has the runtime's own words.
echo "{name: broken, $docker, command: [/etc/passwd]}" >/dev/shm/spec
submit
says ^failed cat /dc/jobs/broken/wait
says "^reason .*$runtime.*([Pp]ermission denied|not permitted)" cat /dc/jobs/broken/tasks/0/status
