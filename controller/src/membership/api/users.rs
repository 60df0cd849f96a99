//! Users, who authenticate with client certificates instead of passwords.

use std::time::Duration;

use roster_controller_core::state::{CertificateHolder, ClusterState, UserRole, command::Command};
use roster_model::{collect::CollectBTree, id::NodeId, time::Timestamp};
use roster_proto::wire;
use roster_tls::Role;
use tonic::{Request, Response, Status};

use super::{ClusterApi, Reply};
use crate::{
    membership::enroll::{USER_LIFETIME, limit_lifetime},
    rpc::forward::requester,
    security::identity::{credentials, sign_after_revocation},
};

/// Reserved: the controllers use this name for the local root user.
const ROOT: &str = "root";
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

impl ClusterApi {
    /// Adds a user. An existing user gets the requested role, and a certificate that replaces all earlier ones.
    pub(super) async fn put_user(&self, request: Request<wire::AddUserRequest>) -> Reply<wire::Credentials> {
        let requester = requester(&request)?;
        let wire::AddUserRequest { name, role, signing_request, lifetime, access_ends } = request.into_inner();
        // User names follow the rule for node names; only the error message differs.
        NodeId::new(name.as_str())
            .map_err(|error| Status::invalid_argument(format!("user name {name:?} is not allowed: {}", error.rule)))?;
        if name == ROOT {
            return Err(Status::invalid_argument(format!(
                "user name {ROOT:?} is not allowed: it stands for root on a controller's own host"
            )));
        }
        let (certified, role) = match role.as_str() {
            "viewer" => (Role::Viewer, UserRole::Viewer),
            "operator" => (Role::Operator, UserRole::Operator),
            "admin" => (Role::Admin, UserRole::Admin),
            other => {
                let reported = format!("{other:?} is not a user role: use admin, operator or viewer");
                return Err(Status::invalid_argument(reported));
            }
        };
        let lifetime = match lifetime {
            0 => USER_LIFETIME,
            asked => Duration::from_micros(asked),
        };
        if lifetime > MAX_LIFETIME {
            let reported = format!("a certificate is valid for {} days at most", MAX_LIFETIME.as_secs() / 86_400);
            return Err(Status::invalid_argument(reported));
        }
        let state = self.cluster.read();
        let access_ends = match access_ends {
            Some(end) => Some(Timestamp(end)),
            // Replacing lost credentials must not extend the access.
            None => state.security.users.get(&name).and_then(|user| user.access_ends),
        };
        let lifetime = limit_lifetime(lifetime, &name, access_ends)?;
        // A name that the state does not have may have certificates too, from changes that a restore has lost.
        let revokes_until =
            Some(state.security.revocation_time(&CertificateHolder::User(name.clone()), self.cluster.now()));
        let signed = sign_after_revocation(&state, &signing_request, certified, &name, lifetime, revokes_until)?;
        let command = Command::PutUser { name, role, grant: signed.grant, revokes_until, access_ends };
        self.cluster.change_for(requester, command).await?;
        Ok(Response::new(credentials(&self.cluster.read(), signed.certificate, 0)))
    }

    pub(super) fn users(&self, state: &ClusterState) -> wire::ListUsersResponse {
        let users = state.security.users.iter().map(|(name, user)| wire::UserView {
            name: name.clone(),
            role: user.role.to_string(),
            created: user.created.0,
            expires: user.expires.0,
        });
        let ends = state.security.users.iter().filter_map(|(name, user)| Some((name.clone(), user.access_ends?.0)));
        wire::ListUsersResponse { users: users.collect(), knows_access_ends: true, access_ends: ends.collect_map() }
    }

    pub(super) async fn drop_user(&self, request: Request<wire::RemoveUserRequest>) -> Reply<wire::RemoveUserResponse> {
        let requester = requester(&request)?;
        let name = request.into_inner().name;
        self.cluster.change_for(requester, Command::RemoveUser { name }).await?;
        Ok(Response::new(wire::RemoveUserResponse {}))
    }
}
