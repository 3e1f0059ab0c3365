package dcpb

// UnfinishedRestore returns CLUSTER/ID of the backup that still has blocks of the cluster, or "".
func (m *MetaMap) UnfinishedRestore() string {
	for _, g := range m.GetGroups() {
		if g.Restoring != "" {
			return g.Restoring
		}
	}
	return ""
}
