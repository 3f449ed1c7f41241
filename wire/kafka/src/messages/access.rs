//! Messages of SASL, and of access control lists (ACLs).

use bytes::Bytes;

use crate::codec::messages;

messages! {
    /// Chooses how to log in.
    SaslHandshakeRequest {
        mechanism: String [0..],
    }

    /// Answers a [`SaslHandshakeRequest`].
    SaslHandshakeResponse {
        error_code: i16 [0..],
        mechanisms: Vec<String> [0..],
    }

    /// A step of logging in.
    SaslAuthenticateRequest {
        auth_bytes: Bytes [0..],
    }

    /// Answers a [`SaslAuthenticateRequest`].
    SaslAuthenticateResponse {
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        auth_bytes: Bytes [0..],
        /// 0: the client need not log in again.
        session_lifetime_ms: i64 [1..],
    }

    /// Who may do what with a resource.
    Acl {
        resource_type: i8 [1..],
        resource_name: String [1..],
        pattern_type: i8 [1..],
        principal: String [1..],
        host: String [1..],
        operation: i8 [1..],
        permission_type: i8 [1..],
    }

    /// Selects ACLs; `None` stands for any. It is also the request `DescribeAcls`.
    AclFilter {
        resource_type: i8 [1..],
        resource_name: Option<String> [1..],
        pattern_type: i8 [1..],
        principal: Option<String> [1..],
        host: Option<String> [1..],
        operation: i8 [1..],
        permission_type: i8 [1..],
    }

    /// Answers an [`AclFilter`].
    DescribeAclsResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        resources: Vec<DescribeAclsResource> [1..],
    }

    /// The ACLs of one resource.
    DescribeAclsResource {
        resource_type: i8 [1..],
        resource_name: String [1..],
        pattern_type: i8 [1..],
        acls: Vec<AclDescription> [1..],
    }

    /// One of them.
    AclDescription {
        principal: String [1..],
        host: String [1..],
        operation: i8 [1..],
        permission_type: i8 [1..],
    }

    /// Adds ACLs.
    CreateAclsRequest {
        creations: Vec<Acl> [1..],
    }

    /// Answers a [`CreateAclsRequest`], in its order.
    CreateAclsResponse {
        throttle_time_ms: i32 [1..],
        results: Vec<AclCreationResult> [1..],
    }

    /// What became of one.
    AclCreationResult {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
    }

    /// Removes ACLs.
    DeleteAclsRequest {
        filters: Vec<AclFilter> [1..],
    }

    /// Answers a [`DeleteAclsRequest`], in its order.
    DeleteAclsResponse {
        throttle_time_ms: i32 [1..],
        filter_results: Vec<DeleteAclsFilterResult> [1..],
    }

    /// The ACLs that one filter has selected.
    DeleteAclsFilterResult {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        matching_acls: Vec<DeleteAclsMatchingAcl> [1..],
    }

    /// What became of one.
    DeleteAclsMatchingAcl {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        resource_type: i8 [1..],
        resource_name: String [1..],
        pattern_type: i8 [1..],
        principal: String [1..],
        host: String [1..],
        operation: i8 [1..],
        permission_type: i8 [1..],
    }
}
