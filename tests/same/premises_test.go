package same

import (
	"strings"
	"testing"
)

// premises are parts of values that the set-up must have brought about. Without them, two pictures would also be the
// same if both were refused everything, or had the same error.
var premises = map[string]string{
	"job of ada:ids":                             "62001,62002,62003,",
	"job of ada:write data/team/plan":            "allowed",
	"job of ada:read data/files/barred":          "allowed",
	"job of bob:read data/files/barred":          "Permission denied",
	"job of cleo:read data/team/plan":            "Permission denied",
	"login of ada:write topics/orders/log":       "allowed",
	"login of bob:write topics/orders/log":       "Permission denied",
	"login of bob:read kv/payroll/bob":           "allowed",
	"login of cleo:read kv/payroll/bob":          "Permission denied",
	"check of cleo:write topics/orders/log":      "deny policy line",
	"client:workspace":                           "home/bob plan cat: /dc/data/files/barred: Permission denied",
	"client:ssh":                                 "ssh-ed25519 ada",
	"client:https":                               "hunter2",
	"client:web":                                 "ok",
	"client:s3":                                  "a cat",
	"client:s3-cors":                             "https://shop.example",
	"client:s3-policy":                           "photos/public/*",
	"client:kafka":                               "0 a 1 shop=7",
	"client:etcd":                                "app/greeting hello app/leased held",
	"client:samples":                             "{} ",
	"client:secrets-and-disks":                   "client secrethunter2on the disk",
	"/dc/data/files/small:user.binary":           "sha256 ",
	"/dc/data/bin/.dc/trash/old/file:content":    "thrown away",
	"/dc/kv/people/more/grace:user.dc.ttl":       "48h",
	"/dc/jobs/canary/status.json:update":         "canary",
	"/dc/debug/paused/status.json:reason":        "pause",
	"/dc/data/project/cloned/notes:content":      "first",
	"/dc/topics/orders/.dc/stat.json:delayed":    "1",
	"/dc/jobs/greet/tasks/1/stdout:content":      "out 1",
	"/dc/auth/users/disabled/ctl:disable":        "",
	"/dc/lock/members/holder:st_mode":            "-rw",
	"/dc/data/disks/db/.dc/stat.json:disk_bytes": "16777216",
}

func checkPremises(t *testing.T, p picture) {
	for key, part := range premises {
		if value, ok := p[key]; !ok || !strings.Contains(value, part) {
			t.Errorf("after the set-up, %s is %q, want it to have %q", key, p.value(key), part)
		}
	}
	_, hasAddresses := p["/dc/nodes/.dc/ctl:add-address"]
	for key, value := range p {
		if key == "address ls:exit" && value == "2" && !hasAddresses { // the last release lacks the command
			continue
		}
		if command, ok := strings.CutSuffix(key, ":exit"); ok && command[0] != '/' && value != "0" {
			t.Errorf("after the set-up, dcctl %s exits with %s", command, value)
		}
	}
}
