package cluster

import (
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
)

// ToLeader says where a command is carried out that needs the leader of a group: here if conn is nil, and otherwise in
// the region at conn. It goes by the group's status, which a witness has too. Errors: admin.ErrNoLeader.
func (r *Regions) ToLeader(st paxosgroup.Status) (region string, conn *grpc.ClientConn, err error) {
	if st.Role == paxosgroup.Leader {
		return r.cfg.Region, nil, nil
	}
	leader, known := st.Membership.Member(st.Leader)
	if !known || leader.Region == r.cfg.Region {
		return "", nil, admin.ErrNoLeader
	}
	conn, err = r.Conn(leader.Region)
	return leader.Region, conn, err
}
