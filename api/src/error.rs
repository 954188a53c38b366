//! HTTP status codes of errors.

use http::StatusCode;

pub(crate) use basalt_service::Error;

pub(crate) trait HttpError {
    fn status_code(&self) -> StatusCode;
}

impl HttpError for Error {
    fn status_code(&self) -> StatusCode {
        match self {
            Error::Invalid { .. }
            | Error::Refused(_)
            | Error::NoCapacity { .. }
            | Error::LimitReached { .. }
            | Error::ConsoleInUse => StatusCode::BAD_REQUEST,
            Error::NotTrusted | Error::Forbidden(_) => StatusCode::FORBIDDEN,
            Error::Unauthenticated(_) => StatusCode::UNAUTHORIZED,
            Error::TooManyRequests(_) => StatusCode::TOO_MANY_REQUESTS,
            Error::NotFound(_) => StatusCode::NOT_FOUND,
            Error::AlreadyExists(_) | Error::Conflict(_) => StatusCode::CONFLICT,
            Error::EtagMismatch(_) => StatusCode::PRECONDITION_FAILED,
            Error::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Error::Timeout => StatusCode::REQUEST_TIMEOUT,
            Error::NotInitialised | Error::NoQuorum(_) | Error::Unavailable(_) | Error::ForwardTo(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Error::NoSpace(_) => StatusCode::INSUFFICIENT_STORAGE,
            Error::Internal(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::ProposeError;

    use super::*;

    #[test]
    fn no_quorum_is_503() {
        for error in [ProposeError::NoLeader("x".into()), ProposeError::Unknown("x".into())] {
            assert_eq!(Error::from(error).status_code(), StatusCode::SERVICE_UNAVAILABLE);
        }
    }
}
