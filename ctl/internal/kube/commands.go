package kube

import (
	"fmt"
	"path"
	"path/filepath"
	"strconv"
	"strings"

	"missingos/srv/dc/lazyregexp"
)

// mountVariable names the mount in the commands.
const mountVariable = `"${DC_MOUNT:-/dc}"`

// Commands returns the lines for a shell that store the secrets and the files which [Result.Write] has put into dir.
func (r *Result) Commands(dir string) []string {
	lines := []string{}
	for name := range r.files {
		if strings.HasPrefix(name, filesDir+"/") {
			to := mountVariable + quote(strings.TrimPrefix(path.Join(r.data, filesDir), "/dc"))
			from := argument(filepath.Join(dir, filesDir))
			lines = append(lines, "mkdir -p "+to, fmt.Sprintf("cp -Rp %s/. %s", from, to)) // sh -e goes on after a && b
			break
		}
	}
	if len(r.Secrets()) > 0 {
		line := "dcctl job convert --store-secrets"
		for _, name := range r.names {
			if name == stdin || strings.HasPrefix(name, "/dev/") { // it cannot be read again
				line += ` "${MANIFESTS:?set it to a file with the manifests that were piped in}"`
			} else {
				line += " " + argument(name)
			}
		}
		lines = append(lines, line+" --out "+argument(dir))
	}
	for _, name := range sortedKeys(r.secrets) {
		if s := r.secrets[name]; s.missing() {
			lines = append(lines, fmt.Sprintf("%s > %s/auth/secrets/%s", s.fetchCommand(), mountVariable, quote(name)))
		}
	}
	return lines
}

// fetchCommand prints the value of a Secret that only the old cluster has. All its keys are of one Secret.
func (s secret) fetchCommand() string {
	var template string
	for _, p := range s {
		if p.isSecret() {
			template += fmt.Sprintf("{{index .data %s | base64decode}}", strconv.Quote(p.key))
		} else {
			template += fmt.Sprintf("{{%q}}", p.text)
		}
	}
	return fmt.Sprintf("kubectl get --namespace=%s %s -o %s",
		quote(s[0].secret.namespace), quote("secret/"+s[0].secret.name), quote("go-template="+template))
}

// argument quotes a path so that no command takes it for an option.
func argument(name string) string {
	if strings.HasPrefix(name, "-") {
		name = "./" + name
	}
	return quote(name)
}

var plainWord = lazyregexp.New(`^[A-Za-z0-9_./-]+$`)

func quote(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
