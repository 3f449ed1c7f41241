//! Messages for SASL authentication and access control lists (ACLs).

use bytes::Bytes;

use crate::codec::messages;

messages! {
    /// Selects the SASL mechanism.
    SaslHandshakeRequest {
        mechanism: String [0..],
    }

    /// The response to a [`SaslHandshakeRequest`].
    SaslHandshakeResponse {
        error_code: i16 [0..],
        mechanisms: Vec<String> [0..],
    }

    /// Sends one step of SASL authentication.
    SaslAuthenticateRequest {
        auth_bytes: Bytes [0..],
    }

    /// The response to a [`SaslAuthenticateRequest`].
    SaslAuthenticateResponse {
        error_code: i16 [0..],
        error_message: Option<String> [0..],
        auth_bytes: Bytes [0..],
        /// The lifetime of the login session. 0 means that the client need not reauthenticate.
        session_lifetime_ms: i64 [1..],
    }

    /// An ACL, which allows or denies a principal an operation on a resource.
    Acl {
        resource_type: i8 [1..],
        resource_name: String [1..],
        pattern_type: i8 [1..],
        principal: String [1..],
        host: String [1..],
        operation: i8 [1..],
        permission_type: i8 [1..],
    }

    /// A filter for ACLs, in which `None` matches any value. It is also the body of a `DescribeAcls` request.
    AclFilter {
        resource_type: i8 [1..],
        resource_name: Option<String> [1..],
        pattern_type: i8 [1..],
        principal: Option<String> [1..],
        host: Option<String> [1..],
        operation: i8 [1..],
        permission_type: i8 [1..],
    }

    /// The response to a `DescribeAcls` request, which is an [`AclFilter`].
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

    /// One ACL of a resource.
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

    /// The response to a [`CreateAclsRequest`], with the results in request order.
    CreateAclsResponse {
        throttle_time_ms: i32 [1..],
        results: Vec<AclCreationResult> [1..],
    }

    /// The result of creating one ACL.
    AclCreationResult {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
    }

    /// Removes ACLs.
    DeleteAclsRequest {
        filters: Vec<AclFilter> [1..],
    }

    /// The response to a [`DeleteAclsRequest`], with the results in request order.
    DeleteAclsResponse {
        throttle_time_ms: i32 [1..],
        filter_results: Vec<DeleteAclsFilterResult> [1..],
    }

    /// The ACLs that matched one filter.
    DeleteAclsFilterResult {
        error_code: i16 [1..],
        error_message: Option<String> [1..],
        matching_acls: Vec<DeleteAclsMatchingAcl> [1..],
    }

    /// The result of deleting one ACL.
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
