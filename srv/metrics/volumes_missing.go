package metrics

// missingVolumes raises the alerts of the leader of jobs.
func (ob *observer) missingVolumes(o *observation) {
	if ob.cfg.MissingSources == nil {
		return
	}
	ob.cfg.MissingSources(func(source, advice string) {
		ob.raise(o, 0, alert(Critical, "volume-missing", labelValue(source),
			"it was removed, moved or replaced while a task held it", labelValue(advice)))
	})
}
