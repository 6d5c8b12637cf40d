"""A SQLAlchemy model whose table is protected, and a function that changes it."""

import epochd
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Report(Base):
    __tablename__ = "report"
    id: Mapped[str] = mapped_column(primary_key=True)
    body: Mapped[str]


@epochd.fenced("reports/{id}", wait=30, barriers=[])
def append(session: Session, id: str, line: str) -> None:
    epochd.current_grant().admit(session)  # admit first, then read
    report = session.get_one(Report, id)
    report.body += line
