package auth

import (
	"encoding/json"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

// readNames gives the file names.json. It has the users that p could also find in the directory users.
func readNames(r storage.Reader, p dc.Principal) ([]byte, error) {
	rules, err := rulesOf(r)
	if err != nil {
		return nil, err
	}
	mayRead := func(path string) bool { return rules.Decide(p, dc.VerbRead, path, false).Allow }
	names := map[uint32]string{}
	if mayRead("auth/users") {
		for u := range meta.Users(r, "") {
			if mayRead("auth/users/" + u.Name + "/status") {
				names[u.GetUid()] = u.Name
			}
		}
	}
	text, err := json.Marshal(names)
	return append(text, '\n'), err
}
