package images

import (
	"embed"
	"fmt"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
)

//go:embed files
var files embed.FS

// A recipe makes an image from base.
type recipe struct {
	files  func(*layer)
	config string
}

var recipes = map[string]recipe{
	"base":  {nil, `{"Env":["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin"],"Cmd":["sh"]}`},
	"probe": {files: probeFiles, config: `{"Entrypoint": ["/bin/probe"], "Cmd": ["default"]}`},
	"postgres": {postgresFiles, `{"Entrypoint":["docker-entrypoint.sh"],"Cmd":["postgres"],"StopSignal":"SIGINT",
		"Env":["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin","PGDATA=/var/lib/postgresql/data"],
		"Volumes":{"/var/lib/postgresql/data":{}},"ExposedPorts":{"5432/tcp":{}}}`},
	"redis": {redisFiles, `{"Entrypoint":["docker-entrypoint.sh"],"Cmd":["redis-server"],"WorkingDir":"/data",
		"Volumes":{"/data":{}},"ExposedPorts":{"6379/tcp":{}}}`},
	"nginx": {nginxFiles, `{"Entrypoint":["docker-entrypoint.sh"],"Cmd":["nginx","-g","daemon off;"],
		"StopSignal":"SIGQUIT","ExposedPorts":{"80/tcp":{}}}`},
}

const entryPoint = "/usr/local/bin/docker-entrypoint.sh"

func (l *layer) embedded(name, to string, mode int64) {
	content, err := files.ReadFile("files/" + name)
	l.check(err)
	l.file(to, mode, string(content))
}

// account gives the image the users root, nobody and one more, whose uid and gid are id.
func (l *layer) account(name string, id int, home string) {
	l.file("/etc/passwd", 0o644, fmt.Sprintf(
		"root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n%s:x:%d:%[2]d::%s:/bin/sh\n", name, id, home))
	l.file("/etc/group", 0o644, fmt.Sprintf("root:x:0:\nnogroup:x:65534:\n%s:x:%d:\n", name, id))
	l.dir(home, 0o755, id)
}

func baseFiles(l *layer) {
	l.program("busybox", "/bin/busybox")
	applets, err := exec.Command("busybox", "--list").Output()
	l.check(err)
	for name := range strings.FieldsSeq(string(applets)) {
		if name != "busybox" {
			l.link("/bin/"+name, "busybox")
		}
	}
	l.link("/usr/bin/env", "/bin/busybox")
	l.program("setpriv", "/usr/bin/setpriv")
	l.embedded("gosu", "/usr/local/bin/gosu", 0o755)
	l.account("app", 1000, "/home/app")
	l.dir("/root", 0o700, 0)
	l.dir("/tmp", 0o1777, 0)
	l.dir("/run", 0o755, 0)
	l.link("/var/run", "/run")
}

func postgresFiles(l *layer) {
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	if len(installed) == 0 {
		l.check(&exec.Error{Name: "postgres", Err: exec.ErrNotFound})
		return
	}
	top := path.Dir(path.Dir(installed[len(installed)-1]))
	for _, name := range []string{"postgres", "initdb", "pg_ctl", "psql", "pg_isready"} {
		l.program(top+"/bin/"+name, top+"/bin/"+name)
		l.link("/usr/bin/"+name, top+"/bin/"+name)
	}
	for _, name := range []string{"plpgsql.so", "dict_snowball.so"} { // initdb loads them
		l.copy(top+"/lib/"+name, top+"/lib/"+name, 0o644)
	}
	for _, dir := range []string{"/usr/share/postgresql/" + path.Base(top), "/usr/lib/locale/C.utf8"} {
		l.tree(dir, dir)
	}
	for _, zone := range []string{"/usr/share/zoneinfo/UTC", "/usr/share/zoneinfo/Etc/UTC"} {
		l.copy(zone, zone, 0o644)
	}
	l.account("postgres", 999, "/var/lib/postgresql")
	l.dir("/var/lib/postgresql/data", 0o1777, 999)
	l.dir("/run/postgresql", 0o3777, 999)
	l.dir("/docker-entrypoint-initdb.d", 0o755, 0)
	l.embedded("postgres.sh", entryPoint, 0o755)
}

func redisFiles(l *layer) {
	l.program("redis-server", "/usr/local/bin/redis-server")
	l.program("redis-cli", "/usr/local/bin/redis-cli")
	l.account("redis", 999, "/data")
	l.embedded("redis.sh", entryPoint, 0o755)
}

func nginxFiles(l *layer) {
	l.program("/usr/sbin/nginx", "/usr/sbin/nginx")
	l.account("nginx", 101, "/var/cache/nginx")
	l.dir("/var/lib/nginx", 0o755, 0)
	l.link("/var/log/nginx/access.log", "/dev/stdout")
	l.link("/var/log/nginx/error.log", "/dev/stderr")
	l.embedded("nginx.conf", "/etc/nginx/nginx.conf", 0o644)
	l.embedded("default.conf", "/etc/nginx/conf.d/default.conf", 0o644)
	l.file("/usr/share/nginx/html/index.html", 0o644, "It works.\n")
	l.dir("/docker-entrypoint.d", 0o755, 0)
	l.embedded("nginx.sh", entryPoint, 0o755)
}
