package sshlogin

import (
	"fmt"
	"sync"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
)

// openLogins are those that this daemon has admitted to one gateway. One that is killed cannot report their ends.
type openLogins struct {
	mu  sync.Mutex
	all map[connection]openLogin
}

type connection struct{ client, server string }

type openLogin struct {
	user string
	uid  uint32
	key  dc.KeyName
}

func (c call) noteLogin(u user) {
	c.logins.mu.Lock()
	defer c.logins.mu.Unlock()
	c.logins.all[connection{c.Client, c.Server}] = openLogin{c.Login.User, u.UID, u.Key()}
}

func (c call) auditLogout(uid uint32, result string) {
	c.logins.mu.Lock()
	defer c.logins.mu.Unlock()
	at := connection{c.Client, c.Server}
	key := c.logins.all[at].key // empty if an earlier daemon has admitted it
	delete(c.logins.all, at)
	who := dc.Principal{Node: c.Env.Node, UID: uid, Via: &dc.Delegation{User: c.Login.User, Key: key}}
	c.audit(who, "logout "+shownName(c.Login.User), result)
}

// auditLeftLogins follows the end of a gateway, and of all its requests.
func (c call) auditLeftLogins(gateway *driver.Process) {
	exit := gateway.Exit()
	result := fmt.Sprintf("ok because its gateway has ended with status %d", exit.Code)
	for at, login := range c.logins.all {
		c.Client, c.Server, c.Login.User = at.client, at.server, login.user
		c.auditLogout(login.uid, result)
	}
	if gateway.Adopted() {
		c.Env.Audit(dc.AuditEvent{Who: dc.System(c.Env.Node), Act: "ssh logout of all earlier sessions", Result: result})
	}
}
