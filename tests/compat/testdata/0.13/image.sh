# Pull a tiny image from a registry that ends with this script, and note its reference. Its program gives the directory
# /v to a user of the image. If that user has it already, the program says so.

mount=$PWD
mkdir "$scratch/image"
cd "$scratch/image"
gcc -x c -Os -s -static -nostdlib -fno-stack-protector -o program - <<'END'
#include <sys/stat.h>
#include <sys/syscall.h>
static struct stat s;
static long call(long n, long a, long b, long c) {
	asm volatile("syscall" : "+a"(n) : "D"(a), "S"(b), "d"(c) : "rcx", "r11", "memory");
	return n;
}
void _start(void) {
	call(SYS_stat, (long)"/v", (long)&s, 0);
	if (s.st_uid == 70 && s.st_gid == 71) call(SYS_write, 1, (long)"owned\n", 6);
	call(SYS_exit, call(SYS_chown, (long)"/v", 70, 71), 0, 0);
}
END
tar -czf layer.tar.gz program
cat >registry.yaml <<END
version: 0.1
storage: {filesystem: {rootdirectory: $PWD/registry}}
http: {addr: '127.0.0.1:0'}
END
docker-registry serve registry.yaml >log 2>&1 &
trap "kill $!" EXIT
image=$(eventually grep -soP 'listening on \K127[0-9.:]+' log)/tiny:1
skopeo --insecure-policy copy --dest-tls-verify=false tarball:layer.tar.gz "docker://$image"
dcctl image pull "$image"
echo "$image" >"$mount/data/notes/image"
