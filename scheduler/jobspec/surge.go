package jobspec

import "missingos/srv/dc/work"

func (p *parser) checkSurge() error {
	s, where := p.spec, p.seen["update.surge"]
	switch {
	case s.Update.Surge == 0:
		return nil
	case s.Kind != work.Job_SERVICE:
		return refuse(where, "update.surge is only for the type service")
	case s.Together:
		return refuse(where, "update.surge: tasks that run together are updated together")
	}
	for _, v := range s.Volumes {
		if v.Exclusive || v.Local != "" {
			return refuse(where, "update.surge: an extra task cannot have the files of the exclusive or local "+
				"volume %.80s; leave out surge", v.Target)
		}
	}
	return nil
}
